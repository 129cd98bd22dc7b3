"""Rivals with any kind of login, limits that a plain repetition does not reach, and cures that are constraints."""

import re

import pytest

from tests.contract.finder.planted_actors import FURTHER_SHAPES, write_actors
from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.races.conftest import url  # noqa: F401
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]
# ruff: noqa: F811

OPTIONS = ("--find-races", "--races-budget=inf")
DJANGO = ("-p", "pytest_django.plugin", "--ds=planted_settings", "--nomigrations", "planted_suite.py")
# The two functions of PyJWT.
JWT = """
import base64, hmac, json
def encode(payload, key):
    body = base64.b32encode(json.dumps(payload).encode()).decode().replace("=", "_")
    return f"{body}.{hmac.new(key.encode(), body.encode(), 'sha256').hexdigest()}"
def decode(token, key):
    payload = json.loads(base64.b32decode(token.partition(".")[0].replace("_", "=")))
    assert token == encode(payload, key)
    return payload
"""
VIEWS = """
def register(request, pk):
    if not Item_0.objects.filter(number=7).exists():
        Item_0.objects.create(box_id=pk, number=7)
    return HttpResponse()

def rate(request, pk):
    first = Box_1.objects.get(pk=pk)
    Box_1.objects.filter(pk=pk).update(total=first.total + 1)
    second = Box_1.objects.values_list("state", flat=True).get(pk=pk + 1)
    Box_1.objects.filter(pk=pk + 1).update(state=second + "!")
    return HttpResponse()

urlpatterns = [path("register/<int:pk>", register), path("rate/<int:pk>", rate)]
"""


def titles(report):
    return set(re.findall(r"(?m)^  (?:listed as| {9}) race (.*) -> ", report.replace("/<int:pk>/<int:other>", "")))


def cures(report):
    return [" ".join(cure.split()) for cure in re.findall(r"(?m)^  cure +(.*(?:\n {12}\S.*)*)", report)]


def test_each_kind_of_login_gets_another_user_and_a_limit_other_texts(project):
    (project.path / "jwt.py").write_text(JWT)

    report = project.run("login_suite.py", *OPTIONS, status=1)

    logins = ("jwt", "session", "basic", "key")
    claims = {f"POST /claim/{login} + POST /claim/{login} by another user" for login in logins}
    assert titles(report) == {*claims, "POST /tags", "POST /readers"}, report
    assert "limit     the last two of 4 requests with other texts" in report
    assert "races: 6 of 6 writing requests covered" in report
    assert any(cure.startswith("checked: add a unique constraint on readers (address)") for cure in cures(report))


@pytest.mark.parametrize("seed", search([0, 1, 2], quick_count=1))
def test_each_limit_and_sibling_is_found_and_none_in_its_cure(project, seed):
    expected = write_actors(project.path, seed, FURTHER_SHAPES)
    project.rows = "sqlite://"

    report = project.run(*DJANGO, *OPTIONS, "--races-postgresql", status=1)

    assert titles(report) == expected, report
    limits = set(re.findall(r"(?m)^  limit +the last two of (.*)", report))
    assert limits == {"4 requests by other users", "4 requests for other rows", "61 requests"}, report
    assert "races: 8 of 8 writing requests covered" in report


def find_in_view(project, name, rows):
    write_actors(project.path, 0, FURTHER_SHAPES)
    views = project.path / "planted/views.py"
    views.write_text(views.read_text() + VIEWS)
    lines = ["from planted.models import *", "def test_it(client, db):", f"    client.post(f'/{name}/{{{rows}}}')"]
    (project.path / "planted_suite.py").write_text("\n".join(lines))
    return project.run(*DJANGO, *OPTIONS, status=1).partition("new findings of crashes")[0]


def test_a_request_that_fails_on_its_constraint_is_cured_by_a_repetition(project):
    report = find_in_view(project, "register", "Box_0.objects.create().pk")

    [cure] = cures(report)
    assert cure.startswith("checked: keep the constraint, and repeat the whole transaction"), report


def test_two_races_of_one_request_in_one_table_are_two_findings(project):
    report = find_in_view(project, "rate", "[Box_1.objects.create().pk for _ in range(2)][0]")

    assert sorted(re.findall(r"(?m)^  listed as race .* wrong: (.*)", report)) == ["state", "total"], report
    assert len(re.findall(r"(?m)^\d\. POST /rate.* Race: ", report)) == 2, report
    assert [cure.partition(":")[0] for cure in cures(report)] == ["checked"] * 2, report
