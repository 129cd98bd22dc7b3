"""A cure is called checked only if a whole search with it has found nothing."""

import pytest

from quorate.races.finder.cure_checks import Cure
from quorate.races.finder.searcher import _check_cures
from quorate.races.finder.survey import Failure, SurveyCard
from quorate.races.forks import NoVerdict


def survey_card(*subjects, obstacle=""):
    told = SurveyCard("", "race", {}, cures=[Cure("lock the row")])
    told._remarks = [("cure", "not checked: the usual remedies")]
    failures = {subject: Failure(told, ("views.py:1",)) for subject in subjects}
    return SurveyCard("", "race", {}, obstacle=obstacle, failures=failures)


@pytest.mark.parametrize(
    ("cured", "expected"),
    [
        (survey_card(), "checked: lock the row"),
        (survey_card("booking"), "not checked: the usual remedies"),
        (survey_card("error"), "not checked: the usual remedies"),
        (survey_card(obstacle="the search was cut"), "not checked: the usual remedies"),
        (None, "not checked: the usual remedies"),
    ],
    ids=["cured", "the same finding", "a new finding", "a cut search", "no search"],
)
def test_a_cure_is_checked_only_if_its_search_ends_and_finds_nothing(cured, expected):
    def search(_cure, **_options):
        if cured is None:
            raise NoVerdict("the constraint cannot be added")
        return cured

    whole = survey_card("booking")

    _check_cures(whole, search)

    assert whole.failures["booking"].card._remarks == [("cure", expected)]
