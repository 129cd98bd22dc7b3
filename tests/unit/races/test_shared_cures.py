"""A cure that is checked only for a double click may lock a row that another user does not share."""

from quorate.races.finder.findings import merged
from quorate.races.finder.survey import SurveyCard
from quorate.races.finder.targets import Made
from tests.unit.races.test_finder import sighting


def with_cure(found, cure):
    card = SurveyCard("", "race", {})
    card._remarks = [("row", "booking"), ("cure", cure)]
    return found._replace(failure=found.failure._replace(card=card))


def test_a_double_click_gets_the_cure_of_the_same_race_with_another_user():
    double_click = with_cure(sighting("/book", "read"), "checked: lock the membership")
    rival = {"made": Made("another user", "booking"), "earlier_name": "POST /book by another user"}
    [finding] = merged([double_click, with_cure(sighting("/book", "read", **rival), "checked: lock the tool")])

    finding.share_cure()

    assert finding.most_telling.failure.card._remarks == [("row", "booking"), ("cure", "checked: lock the tool")]
