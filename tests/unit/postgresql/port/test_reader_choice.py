"""Which standbys take new readers."""

from quorate.postgresql.port.greetings import Offer
from quorate.postgresql.port.reads.choice import Choice, Chosen, port_for


def after(choice, now, spare_count=1, **offers):
    for port, offer in offers.items():
        choice.note(port, offer, now)
    return choice.chosen(spare_count, now)


def test_readers_get_only_spare_standbys_and_the_same_one_for_as_long_as_it_can():
    choice = Choice(3.0)

    assert after(choice, 0, b=Offer.USABLE, a=Offer.USABLE) == Chosen(("b",))
    assert after(choice, 1, spare_count=0, a=Offer.USABLE, b=Offer.USABLE) == Chosen(is_held=True)
    assert after(choice, 2, a=Offer.USABLE, b=Offer.USABLE) == Chosen(("b",))
    assert after(choice, 4, a=Offer.USABLE, b=Offer.NONE) == Chosen(("b",))
    assert after(choice, 6, a=Offer.USABLE, b=Offer.NONE) == Chosen(("a",))
    assert after(choice, 7, b=Offer.USABLE, a=Offer.USABLE) == Chosen(("a",))


def test_a_standby_that_lags_keeps_its_place_for_its_readers_and_new_ones_go_to_the_primary():
    choice = Choice(3.0)
    after(choice, 0, a=Offer.USABLE, b=Offer.USABLE)
    after(choice, 2, a=Offer.ONLY_OLD_READERS, b=Offer.USABLE)

    assert after(choice, 4, a=Offer.ONLY_OLD_READERS, b=Offer.USABLE) == Chosen()


def test_no_server_takes_readers_until_a_crashed_standby_counts_again():
    choice = Choice(3.0)

    assert after(choice, 0, spare_count=0, a=Offer.CRASHED, b=Offer.USABLE) == Chosen(is_refused=True)
    assert after(choice, 2, spare_count=0, a=Offer.USABLE, b=Offer.USABLE) == Chosen(is_refused=True)
    assert after(choice, 4, a=Offer.USABLE, b=Offer.USABLE) == Chosen(("b",))


def test_readers_go_to_the_primary_only_when_a_missing_standby_has_had_time_to_tell_of_a_crash():
    choice = Choice(3.0)
    after(choice, 0, a=Offer.USABLE, b=Offer.USABLE)

    assert after(choice, 2, spare_count=0, a=Offer.NONE, b=Offer.USABLE) == Chosen(is_held=True)
    assert after(choice, 4, spare_count=0, a=Offer.NONE, b=Offer.USABLE) == Chosen()


def test_machines_are_spread_over_the_chosen_standbys():
    assert {port_for(f"10.0.0.{number}", ("a", "b")) for number in range(10)} == {"a", "b"}
