"""A second edit, row or direction that no test has; and the logins of Ninja's client and of FastAPI's overrides."""

import pytest

from tests.contract.finder.planted_actors import EDITS, PAIRS, PARTIES, SHAPES, write_actors
from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.finder.test_made_rivals import DJANGO, OPTIONS, titles
from tests.contract.races.conftest import url  # noqa: F401
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]
# ruff: noqa: F811

# How Ninja's client finds and calls an operation. The planted views stand for the operations.
NINJA = """
from unittest.mock import Mock
from django.http import HttpRequest
from planted.views import urlpatterns
import json

class NinjaClientBase:
    urls = urlpatterns

    def request(self, method, path, **parameters):
        view, request, values = self._resolve(method, path, {}, parameters)
        return view(request, **values)

    def _resolve(self, method, path, data, parameters):
        match = next(filter(None, (url.resolve(path.lstrip("/")) for url in self.urls)))
        request = Mock(spec=HttpRequest, data=json.loads(parameters["body"]), user=parameters["user"])
        return lambda request, **values: match.func.cls().post(request, **values), request, match.kwargs
"""
SEND_WITH_NINJA = """
import json
from ninja.testing.client import NinjaClientBase

def send(name, pk, method="post", body={}, kind=None):
    user = User.objects.create(username="ann")
    response = NinjaClientBase().request(method.upper(), f"/{name}/{pk}/0", body=json.dumps(body), user=user)
    assert response.status_code == 200
"""


@pytest.mark.parametrize("shapes", [EDITS, PAIRS], ids=["edits", "pairs"])
@pytest.mark.parametrize("seed", search([1, 0, 2], quick_count=1))
def test_each_second_edit_row_and_direction_is_found_and_none_in_its_cure(project, shapes, seed):
    expected = write_actors(project.path, seed, shapes)
    project.rows = "sqlite://"

    report = project.run(*DJANGO, *OPTIONS, "--races-postgresql", status=1)

    assert titles(report) == expected, report
    assert f"races: {2 * len(shapes)} of {2 * len(shapes)} writing requests covered" in report
    project.paste_tests(report)
    output = project.run(*DJANGO[:-1], "--races-postgresql", "printed.py", "-k", "edit or give", status=1)
    assert output.count("E       AssertionError: Race: ") == 1, output


def test_a_request_of_another_test_is_sent_by_the_user_who_has_the_right(project):
    expected = write_actors(project.path, 0, PARTIES)

    report = project.run(*DJANGO, *OPTIONS, status=1)

    assert titles(report) == expected, report
    assert "other_user=0" in report
    project.paste_tests(report)
    assert "E       AssertionError: Race: " in project.run(*DJANGO[:-1], "printed.py", status=1)


def test_a_user_that_overrides_a_dependency_gets_another_user(project):
    report = project.run("override_suite.py", *OPTIONS, status=1)

    ways = ("row", "loaded", "detached", "claims")
    assert titles(report) == {f"POST /claim/{way} + POST /claim/{way} by another user" for way in ways}, report
    assert "races: 4 of 4 writing requests covered" in report


def test_the_client_of_ninja_sends_rivals_with_other_users_and_bodies(project):
    expected = write_actors(project.path, 0, {"another user": SHAPES["another user"], "edit": EDITS["another field"]})
    (project.path / "ninja/testing").mkdir(parents=True)
    (project.path / "ninja/testing/client.py").write_text(NINJA)
    suite = project.path / "planted_suite.py"
    suite.write_text(suite.read_text() + SEND_WITH_NINJA)

    report = project.run(*DJANGO, *OPTIONS, status=1)

    assert titles(report) == expected, report
    assert "races: 4 of 4 writing requests covered" in report
