"""When a search without findings fails a suite, and what it does with a difference that is probably harmless."""

import argparse

import pytest

from quorate.kernel.errors import UsageError
from quorate.race_options import add_options
from quorate.races.card import Refutation
from quorate.races.finder import session
from quorate.races.finder.options import Options
from quorate.races.finder.plans import Command, Ending, SearchResult
from quorate.races.finder.survey import Failure, SurveyCard
from tests.unit.races.test_finder import COUNT, LOG, recorded, step, take

INSERT = recorded(("POST /log", step(LOG, 1)), test="insert")
TAKE = recorded(take(1), test="take")
CLAIM = recorded(("POST /claim", step(COUNT, 1), step(LOG, 1)), test="claim")


@pytest.fixture
def search(tmp_path, monkeypatch):
    """Return the report of some recorded tests. `held` names those whose search has a verdict."""

    def run(tests, *arguments, held=(), failures=None):
        def run_plan(_command, plan, on_result, _process_count):
            while pending := plan.agenda.peek():
                ending = Ending.HELD if pending[1].test in held else Ending.UNKNOWN
                on_result(
                    SearchResult(*pending, ending, "an upload", SurveyCard("", "race", {}, failures=failures or {}))
                )

        monkeypatch.setattr(session, "run_plan", run_plan)
        monkeypatch.setattr(session, "close_idle_connections", lambda: None)
        parser = argparse.ArgumentParser()
        add_options(parser.add_argument)
        made = session.Session(
            Options.of(parser.parse_args(arguments), tmp_path, is_verbose=False), Command(None, tmp_path), lambda *_: []
        )
        made.tests = {test.test: test for test in tests}
        return made.search(lambda _: None)

    return run


@pytest.mark.parametrize("arguments", [[], ["--races-coverage=0"], ["--races-budget=0"]])
def test_a_plain_insert_does_not_excuse_that_no_search_has_a_verdict(search, arguments):
    assert search([INSERT, TAKE], *arguments).failure.startswith("nothing was searched")
    assert search([INSERT], *arguments).failure == ""


def test_a_verdict_that_covers_no_request_fails_with_its_own_words(search):
    """Each request needs several searches, and only the very first has a verdict."""

    class First(list):
        def __contains__(self, _test):
            return bool(self and self.pop())

    report = search([recorded(take(1), take(1, "POST /steal"))], "--races-coverage=0", held=First([True]))

    assert report.failure.startswith("no request that writes is covered")


def test_the_least_coverage_is_an_option(search):
    tests = [INSERT, TAKE, CLAIM]
    search(tests, "--races-accept", held=["take"])

    assert search(tests, held=["take"]).failure == ""
    assert search(tests, "--races-coverage=66", held=["take"]).failure == ""
    assert search(tests, "--races-coverage=67", held=["take"]).failure.startswith(
        "only 66% of the requests are covered"
    )


def test_a_request_without_a_verdict_fails_until_it_is_accepted_and_again_when_its_statements_change(search):
    report = search([TAKE, CLAIM], held=["take"])

    assert report.failure == "code that is new or has changed has no verdict"
    assert "no verdict for POST /claim: an upload" in report.closing_lines
    assert search([TAKE, CLAIM], "--races-accept", held=["take"]).failure == ""
    assert search([TAKE, CLAIM], held=["take"]).failure == ""
    changed = recorded(("POST /claim", step(COUNT, 1), step(LOG, 1), step(LOG, 1)), test="claim")
    assert search([TAKE, changed], held=["take"]).failure == report.failure


def test_accepting_rewrites_a_line_of_an_older_format_in_its_place(search, tmp_path):
    header = "# Findings that pytest --find-races accepts, format"
    (path := tmp_path / "accepted-races.txt").write_text(f"{header} 1\n# Rare.\nrace POST /take -> seat\nrace X -> y\n")

    search([TAKE], "--races-accept", held=["take"], failures={"seat": failure("wrong.", symptoms=frozenset({"taken"}))})

    line = "race POST /take -> seat | in a library | changes taken | wrong: taken"
    assert path.read_text() == f"{header} 3\n# Rare.\n{line}\nrace X -> y\n"


def test_a_shard_without_requests_passes_only_with_a_least_coverage_of_0(search):
    assert "no test has sent a writing request" in search([]).failure
    assert "no test has sent a writing request" in search([], "--races-coverage=50").failure
    assert search([], "--races-coverage=0").failure == ""


@pytest.mark.parametrize("percent", ["-1", "101", "nan"])
def test_a_coverage_that_is_no_percentage_is_refused(search, percent):
    with pytest.raises(UsageError, match="--races-coverage must be between 0 and 100"):
        search([], f"--races-coverage={percent}")


def failure(sentence, **fields):
    card = SurveyCard("", "race", {}, refuted={"": Refutation("", "", [])})
    card._finding = f"Race: {sentence}"
    return Failure(card, ("read", "write"), **fields)


def test_a_harmless_difference_has_a_line_and_fails_only_with_its_option(search):
    failures = {"audit_log": failure("audit_log has 1 row too many.", is_harmless=True)}

    report = search([TAKE], held=["take"], failures=failures)

    assert report.failure == ""
    assert dict(report.sections())["differences that are probably harmless"] == [
        "race POST /take -> audit_log: audit_log has 1 row too many."
    ]
    assert search([TAKE], "--races-strict", held=["take"], failures=failures).failure == "there are new findings"


def test_the_answer_of_an_accepted_race_is_no_new_finding(search, tmp_path):
    """In some of its orders the rows may be right, although both requests succeed."""
    lines = ["# Findings that pytest --find-races accepts, format 1", "race POST /take -> seat"]
    (tmp_path / "accepted-races.txt").write_text("\n".join(lines))

    report = search([TAKE], held=["take"], failures={"seat": failure("wrong."), "response": failure("both succeed.")})

    assert (report.failure, len(report.accepted)) == ("", 1)


def test_the_report_begins_with_wrong_rows_before_errors_and_spells_out_escape_codes(search):
    failures = {
        "error": failure("request 1 fails.")._replace(cause=("another read",)),
        "seat": failure("seat ends with \x1b[2J. One after the other, that does not happen.", place="a.py:3"),
    }

    sections = list(search([TAKE], held=["take"], failures=failures).sections())

    assert sections[0] == (
        "ranked findings",
        ["1. POST /take (a.py:3). Race: seat ends with \\x1b[2J.", "2. POST /take. Race: request 1 fails."],
    )
    assert not [line for _, lines in sections for line in lines if "\x1b" in line]
