"""Take correct code, and remove one protection at a time. The run with memory must find what a fresh run finds."""

import re
import shutil

import pytest

from tests.contract.finder.test_find_races import project  # noqa: F401
from tests.contract.finder.test_whole_suites import entries
from tests.contract.races.conftest import url  # noqa: F401

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]
# ruff: noqa: F811

FILES = {
    "bank_settings.py": """
from settings import *
INSTALLED_APPS, ROOT_URLCONF = ["bank"], "bank.views"
DATABASES["default"]["ATOMIC_REQUESTS"] = True
FEE = 1
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
""",
    "bank/__init__.py": "",
    "bank/models.py": """
from django.db import models

class Account(models.Model):
    balance = models.IntegerField(default=0)

    def take(self):
        self.balance -= 1
        self.save()

class Member(models.Model):
    name = models.TextField()
""",
    "bank/templates/base.html": "{% block main %}{% endblock %}",
    "bank/templates/done.html": "{% extends 'base.html' %}{% block main %}Done.{% endblock %}",
    "bank/migrations/__init__.py": "",
    "bank/migrations/0001_initial.py": """
from django.db import migrations

class Migration(migrations.Migration):
    operations = [
        migrations.RunSQL("CREATE TABLE bank_account (id bigserial PRIMARY KEY, balance int)"),
        migrations.RunSQL("CREATE TABLE bank_member (id bigserial PRIMARY KEY, name text UNIQUE)"),
    ]
""",
    "bank/helpers.py": """
from django.db import IntegrityError, transaction
from bank.models import *

def locked(pk):
    return Account.objects.select_for_update().get(pk=pk)

def add_member():
    try:
        with transaction.atomic():
            Member.objects.create(name="ida")
    except IntegrityError:
        on_conflict()

def on_conflict():
    return None
""",
    "bank/views.py": """
from django.conf import settings
from django.db import transaction
from django.http import HttpResponse
from django.shortcuts import render
from django.urls import path
from bank import helpers
from bank.models import *

def deposit(request, pk):
    account = Account.objects.select_for_update().get(pk=pk)
    account.balance += settings.FEE
    account.save()
    return render(request, "done.html")

def withdraw(request, pk):
    helpers.locked(pk).take()
    return HttpResponse()

def join(request, pk):
    if not Member.objects.filter(name="ida").exists():
        helpers.add_member()
    return HttpResponse()

@transaction.non_atomic_requests
def open_two(request, pk):
    with transaction.atomic():
        Account.objects.create()
        Account.objects.create()
    return HttpResponse()

def invite_two(request, pk):
    Member.objects.create(name=None)
    Member.objects.create(name=None)
    return HttpResponse()

urlpatterns = [
    path("deposit/<int:pk>", deposit),
    path("withdraw/<int:pk>", withdraw),
    path("join/<int:pk>", join),
    path("open_two/<int:pk>", open_two),
    path("invite_two/<int:pk>", invite_two),
]
""",
    "bank_suite.py": """
from django.test import TestCase
from bank.models import *

class Suite(TestCase):
    def send(self, name):
        assert self.client.post(f"/{name}/{Account.objects.create().pk}").status_code == 200
"""
    + "".join(
        f"\n    def test_{name}(self):\n        self.send('{name}')\n"
        for name in ("deposit", "withdraw", "join", "open_two", "invite_two")
    ),
}
# The file, its old and new text, and a finding that follows.
REMOVALS = {
    "a lock": ("bank/views.py", ".select_for_update()", "", "race POST /deposit/<int:pk> -> bank_account"),
    "a lock in a helper": (
        "bank/helpers.py",
        ".select_for_update()",
        "",
        "race POST /withdraw/<int:pk> -> bank_account",
    ),
    "a constraint": ("bank/migrations/0001_initial.py", " UNIQUE", "", "race POST /join/<int:pk> -> bank_member"),
    "a handler that only a race runs": ("bank/helpers.py", "return None", "raise", "race POST /join/<int:pk> -> error"),
    "an atomic": (
        "bank/views.py",
        "with transaction.atomic():",
        "if True:",
        "crash POST /open_two/<int:pk> -> bank_account",
    ),
    "a setting": ("bank_settings.py", "= True", "= False", "crash POST /invite_two/<int:pk> -> bank_member"),
}
RUNNERS = {
    "pytest": "-m pytest -q -p quorate.pytest_plugin -p pytest_django.plugin --ds=bank_settings bank_suite.py",
    "manage.py": "-m django test --settings=bank_settings --testrunner quorate.races.runner.Runner bank_suite",
}


@pytest.fixture
def bank(project):
    for name, text in FILES.items():
        (project.path / name).parent.mkdir(exist_ok=True)
        (project.path / name).write_text(text)
    return project


def find(bank, runner, *args, status):
    arguments = [*RUNNERS[runner].split(), "--find-races", "--races-budget=inf", *args]
    return bank.python(*arguments, status=status, PYTHONDONTWRITEBYTECODE="1")


def findings(report):
    return set(re.findall(r"(?m)^  (?:listed as| {9}) ((?:race|crash) .* -> .*) \| in ", report))


def remembered(report):
    return tuple(map(int, re.search(r"memory: (\d+) of (\d+) search", report).groups()))


@pytest.mark.parametrize("runner", RUNNERS)
@pytest.mark.parametrize("removal", REMOVALS)
def test_the_run_with_memory_finds_what_a_fresh_run_finds(bank, runner, removal):
    name, old, new, finding = REMOVALS[removal]
    find(bank, runner, status=0)
    (bank.path / name).write_text(FILES[name].replace(old, new, 1))

    with_memory = find(bank, runner, status=1)

    assert finding in findings(with_memory), with_memory
    assert findings(with_memory) == findings(find(bank, runner, "--races-fresh", status=1))
    if name in ("bank/views.py", "bank/helpers.py"):
        assert remembered(with_memory)[0] > 0, with_memory


# The file, its old and new text, and the route that is searched again.
EDITS = [
    ("bank/views.py", "from bank import", "import logging\nfrom django.db.models import F\nfrom bank import", "/none/"),
    ("bank/views.py", "def join", "def more():\n    return F('id')\n\n@transaction.atomic\ndef join", "/join/"),
    ("bank_settings.py", "FEE = 1", "NEW = [1]\nFEE = 1", "/none/"),
    ("bank_settings.py", "FEE = 1", "FEE = 2", "/deposit/"),
    ("bank/models.py", "-= 1", "-= 2 - 1", "/withdraw/"),
    ("bank/templates/base.html", "{% block", "<h1>{% block", "/deposit/"),
    ("bank/models.py", "    name = ", "    LIMIT = 3\n    name = ", "/join/"),
    (
        "bank/models.py",
        "class Member",
        "class Note(models.Model):\n    text = models.TextField()\n\nclass Member",
        "/none/",
    ),
]


@pytest.mark.parametrize("runner", RUNNERS)
def test_an_ordinary_change_repeats_only_the_searches_that_have_used_that_code(bank, runner):
    find(bank, runner, status=0)
    for name, old, new, route in EDITS:
        (bank.path / name).write_text((bank.path / name).read_text().replace(old, new, 1))

        report = find(bank, runner, "-vv" if runner == "pytest" else "-v2", status=0)

        searches = re.findall(r"(?m)^(?:race|crash) POST .* in \d+ runs?.*", report)
        assert len(searches) == 4, report
        assert all((route in search) != search.endswith("(remembered)") for search in searches), report


def install(bank, name, text):
    folder = bank.path.with_name("site-packages")
    (folder / f"{name}-1.dist-info").mkdir(parents=True)
    (folder / f"{name}-1.dist-info/RECORD").write_text(f"{name}.py,sha256=some,1")
    (folder / f"{name}.py").write_text(text)


def test_a_new_package_outdates_only_if_a_search_has_looked_for_it(bank, monkeypatch):
    optional = "    try:\n        from conflicts import handle\n    except ImportError:\n        return\n    handle()"
    (bank.path / "bank/helpers.py").write_text(FILES["bank/helpers.py"].replace("    return None", optional))
    monkeypatch.setenv("PYTHONPATH", str(bank.path.with_name("site-packages")))
    find(bank, "pytest", status=0)

    install(bank, "linter", "")
    count, search_count = remembered(find(bank, "pytest", status=0))
    assert count == search_count
    install(bank, "conflicts", "def handle(): raise KeyError")
    assert findings(find(bank, "pytest", status=1)) == {"race POST /join/<int:pk> -> error"}


def test_a_remembered_finding_fails_again_at_its_present_line_also_in_another_folder(bank):
    views = FILES["bank/views.py"].replace(".select_for_update()", "", 1)
    (bank.path / "bank/views.py").write_text(views)
    first = find(bank, "pytest", "--races-jobs=2", status=1)
    bank.path = shutil.copytree(bank.path, bank.path.with_name("moved"))
    (bank.path / "bank/views.py").write_text(f"\n\n{views}")

    second = find(bank, "pytest", "--races-github", status=1)

    count, search_count = remembered(second)
    assert count == search_count, second
    assert entries(second) == entries(first) > set()
    assert "races: 5 of 5 writing requests covered" in first
    assert "races: 5 of 5 writing requests covered" in second
    assert "bank/views.py:11  <-- stale read" in first
    assert "bank/views.py:13  <-- stale read" in second
    assert re.search(r"(?m)^::error file=.*bank/views.py,line=13,title=race POST /deposit.*::Race: .*%0A", second)


def test_an_outdated_finding_waits_only_if_it_is_accepted(bank):
    (bank.path / "bank/views.py").write_text(FILES["bank/views.py"].replace(".select_for_update()", "", 1))
    find(bank, "pytest", "--races-accept", status=0)
    (bank.path / "bank/models.py").write_text(FILES["bank/models.py"] + "\nassert Member\n")

    find(bank, "pytest", "--races-budget=0", status=0)
    report = find(bank, "pytest", "--races-budget=0", "--races-file=none.txt", status=1)

    assert "no verdict for POST /deposit/<int:pk>: the budget" in report


def test_runs_with_a_short_budget_continue_each_other(bank):
    """The first run ends in its first search, and the second one completes that."""
    assert "nothing was searched" in find(bank, "pytest", "--races-budget=1e-9", status=1)
    assert "Run again to continue, or accept" in find(bank, "pytest", "--races-budget=1e-9", status=1)

    report = find(bank, "pytest", status=0)

    assert remembered(report)[0] == 1, report
    assert "races: 5 of 5 writing requests covered" in report


def test_without_a_budget_old_verdicts_wait_but_a_new_route_fails_until_it_is_accepted(bank):
    find(bank, "pytest", status=0)
    (bank.path / "bank/models.py").write_text(FILES["bank/models.py"] + "\nassert Member\n")
    assert "5 of them can wait" in find(bank, "pytest", "--races-budget=0", status=0)
    view = "def take(request, pk):\n    Account.objects.get(pk=pk).take()\n    return HttpResponse()\n"
    (bank.path / "bank/views.py").write_text(
        f"{FILES['bank/views.py']}{view}urlpatterns += [path('take/<int:pk>', take)]"
    )
    (bank.path / "bank_suite.py").write_text(FILES["bank_suite.py"] + "    def test_take(self): self.send('take')")

    report = find(bank, "pytest", "--races-budget=0", status=1)

    unmet = re.findall("no verdict for (.*): the budget", report)
    assert unmet == ["POST /deposit/<int:pk> + POST /take/<int:pk>", "POST /take/<int:pk>"]
    find(bank, "pytest", "--races-budget=0", "--races-accept", status=0)
    find(bank, "pytest", "--races-budget=0", status=0)
