"""A file of accepted findings of each format accepts all that it did, also after lines were added to it."""

import shutil
from pathlib import Path

from quorate.races.finder.accepted import add_accepted, line_of, read_accepted, unsearched_line
from quorate.races.finder.witnesses import Operation

FORMAT_1 = Path(__file__).with_name("accepted-races-1.txt")
ENTRIES = [
    "crash POST /redeem/<int:shop> -> shop_order",
    "race POST /cancel/<int:pk> + POST /edit/<int:pk> -> shop_booking",
    "race POST /graphql -> shop_wallet",
    "race POST /visit -> cache :#:visits",
]
WITHDRAW = Operation("graphql > withdraw", frozenset({"balance"}))
BALANCE = frozenset({"balance"})


def test_a_line_of_format_1_accepts_every_operation_of_its_route(tmp_path):
    path = Path(shutil.copy(FORMAT_1, tmp_path))
    before = read_accepted(path)

    add_accepted(path, [line_of("race POST /graphql -> shop_order", WITHDRAW, BALANCE)])

    assert path.read_text().startswith(FORMAT_1.read_text().replace("format 1", "format 3"))
    for accepted in (before, read_accepted(path)):
        assert all(
            accepted.lines_for(entry, operation, BALANCE) for entry in ENTRIES for operation in (WITHDRAW, Operation())
        )
        assert not accepted.lines_for("race POST /graphql -> shop_order", Operation(), BALANCE)


def test_a_line_of_format_2_accepts_every_symptom_of_its_operation_and_no_other_rival():
    accepted = read_accepted(FORMAT_1.with_name("accepted-races-2.txt"))

    assert accepted.lines_for(ENTRIES[2], WITHDRAW, frozenset({"too many"}))
    assert accepted.lines_for(ENTRIES[1], Operation("cancel + edit"), frozenset({"state"}))
    assert not accepted.lines_for(ENTRIES[2], Operation("graphql > visit"), BALANCE)
    assert not accepted.lines_for("race POST /ban + POST /graphql -> shop_wallet", WITHDRAW, BALANCE)


def test_a_line_of_format_3_accepts_only_its_symptoms():
    accepted = read_accepted(FORMAT_1.with_name("accepted-races-3.txt"))

    assert accepted.lines_for(ENTRIES[2], WITHDRAW, BALANCE)
    assert not accepted.lines_for(ENTRIES[2], WITHDRAW, frozenset({"too many"}))
    assert unsearched_line("POST /export", "0123456789abcdef") in accepted.lines
