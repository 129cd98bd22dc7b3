"""The order of the requests of `--find-races`, its findings, and its file."""

import pytest

from quorate.races.finder.findings import Sighting, add_accepted, merged, read_accepted
from quorate.races.finder.plans import Ending, SearchResult, Target
from quorate.races.finder.session import batches_of
from quorate.races.finder.survey import Failure
from quorate.races.finder.watch import Position, SeenRequest


def sighting(route, *cause):
    result = SearchResult(Target(Position("test", 1), f"POST {route}"), "race", Ending.REFUTED)
    return Sighting(result, "orders", Failure(None, cause))


def test_new_routes_come_first_and_a_flush_ends_a_batch():
    requests = [
        SeenRequest(Position("a", 1), "POST", "/login", {"users"}),
        SeenRequest(Position("b", 1), "POST", "/login", {"users"}),
        SeenRequest(Position("c", 1), "POST", "/search"),
        SeenRequest(Position("d", 1), "POST", "/pay", {"orders"}, is_flushed=True),
        SeenRequest(Position("e", 1), "POST", "/buy", {"orders"}),
    ]

    assert ["".join(one.position.test for one in batch) for batch in batches_of(requests)] == ["aed", "bc"]


def test_a_write_that_all_routes_make_does_not_delay_the_others():
    requests = [SeenRequest(Position(name, 1), "GET", f"/{name}", {"visits"}) for name in "abc"]
    requests.append(SeenRequest(Position("d", 1), "POST", "/buy", {"visits", "orders"}))

    assert [one.position.test for one in batches_of(requests)[0]] == list("adbc")


def test_findings_merge_by_their_cause_if_it_is_known():
    found = merged([sighting("/a", "x"), sighting("/b", "y"), sighting("/b", "x"), sighting("/c"), sighting("/d")])

    assert [len(one.sightings) for one in found] == [2, 1, 1, 1]
    assert found[0].first_new({"race POST /a -> orders"}).entry == "race POST /b -> orders"
    assert found[2].first_new({"race POST /c -> orders"}) is None


def test_accepting_keeps_old_entries_and_comments(tmp_path):
    old = "# Findings that pytest --find-races accepts, format 1\nrace POST /a -> orders\n# harmless"
    (path := tmp_path / "accepted").write_text(old)

    add_accepted(path, ["crash POST /b -> mail"])

    assert path.read_text().startswith(old)
    assert read_accepted(path) == {"race POST /a -> orders", "crash POST /b -> mail"}


@pytest.mark.parametrize("ending", ["2", "1\nPOST /a"])
def test_another_format_or_a_broken_line_is_refused(tmp_path, ending):
    (path := tmp_path / "accepted").write_text(f"# Findings that pytest --find-races accepts, format {ending}")

    with pytest.raises(pytest.UsageError, match="got"):
        read_accepted(path)
