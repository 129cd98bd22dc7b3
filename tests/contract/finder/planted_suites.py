"""Writes an application and its suite from a seed. Some of its views have a race, and others only look like those.

The views share as much code as real ones do: the session, the loading of a model, and its own `save`. The finder tells
requests apart by their code, so that is where it may take one search for all of them.
"""

import random
import re
from dataclasses import dataclass, field, replace
from textwrap import indent

# Django's come with the runner of their suite.
STACKS = ("django with pytest", "django with manage.py", "starlette", "flask", "httpx-wsgi", "httpx-asgi")

_SETTINGS = """from settings import *
INSTALLED_APPS = ["planted", "django.contrib.sessions"]
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
ROOT_URLCONF = "planted.views"
"""
_MODEL = """
class {table}(models.Model):
    name = models.TextField(default="")
    state = models.TextField(default="open")
    balance = models.IntegerField(default=5)

    @classmethod
    def load(cls, pk):
        return cls.objects.get(pk=pk)
{save}

class {table}Order(models.Model):
    kind = models.TextField()
    amount = models.IntegerField(default=0)
"""
_OWN_SAVE = "\n    def save(self, **options):\n        super().save(**options)\n"
_SAVES = ("", _OWN_SAVE, "\n    @transaction.atomic" + _OWN_SAVE)
_LOADS = ("{table}.load(pk)", "{table}.load(pk)", "{table}.objects.get(pk=pk)")
_DJANGO_VIEWS = """import subprocess
from django.core.mail import send_mail
from django.db import transaction
from django.db.models import F, Sum
from django.http import HttpResponse
from django.urls import path
from planted.models import *
urlpatterns = []

def later(work):
    transaction.on_commit(work)
"""
_DJANGO_VIEW = """
def {view}(request, pk):
{body}
    return HttpResponse()
urlpatterns.append(path("{view}/<int:pk>", {view}))
"""
_DJANGO_SUITE = """import os, signal
from django.test import TestCase
from planted.models import *

class Suite(TestCase):
    def setUp(self):
        session = self.client.session
        session["step"] = "last"
        session.save()
"""
_DJANGO_TEST = """
    def test_{number:02}{suffix}(self):
        assert self.client.post(f"/{view}/{{{table}.objects.create().pk}}?amount={amount}").status_code == 200
"""
_DJANGO_INTERRUPT = "\n    def test_{number:02}_interrupt(self):\n        os.kill(os.getpid(), signal.SIGINT)\n"

_ALCHEMY_SUITE = """import asyncio, os, subprocess
import fastapi, flask, httpx, pytest
from alchemy_suite import engine
from fastapi.testclient import TestClient
from sqlalchemy import text

wsgi, asgi, CLIENT = flask.Flask(__name__), fastapi.FastAPI(), os.environ["CLIENT"]

def post(table, view):
    with engine.begin() as sql:
        sql.execute(text(f"CREATE TABLE IF NOT EXISTS {table} (id int PRIMARY KEY, name text, state text, balance int)"))
        sql.execute(text(f"CREATE TABLE IF NOT EXISTS {table}order (kind text)"))
        sql.execute(text(f"DELETE FROM {table}; DELETE FROM {table}order; INSERT INTO {table} VALUES (7, '', 'open', 5)"))
    path, options = f"/{view}/7", {"base_url": "http://shop"}
    if CLIENT == "flask":
        return wsgi.test_client().post(path)
    if CLIENT == "starlette":
        return TestClient(asgi, **options).post(path)
    if CLIENT == "httpx-wsgi":
        return httpx.Client(transport=httpx.WSGITransport(wsgi), **options).post(path)
    return asyncio.run(httpx.AsyncClient(transport=httpx.ASGITransport(asgi), **options).post(path))
"""
_ALCHEMY_VIEW = """
@wsgi.post("/{view}/<int:pk>")
@asgi.post("/{view}/{{pk}}")
def {view}(pk: int):
    with engine.begin() as sql:
{body}
    return ""

def test_{number:02}():
    assert post("{table}", "{view}").status_code == 200
"""

# By the name of each view: whether its double click is a race, and its body. `edit` and `cancel` race with each other.
_DJANGO_BODIES = {
    "spend": (True, "row = {load}\nrow.balance -= 1\nrow.save()"),
    "rename": (False, "row = {load}\nrow.name = 'mine'\nrow.save()"),
    "subtract": (False, "{table}.objects.filter(pk=pk).update(balance=F('balance') - 1)"),
    "lock": (
        False,
        (
            "with transaction.atomic():\n    row = {table}.objects.select_for_update().get(pk=pk)\n"
            "    row.balance -= 1\n    row.save()"
        ),
    ),
    "claim": (
        True,
        "if not {table}Order.objects.filter(kind='{view}').exists():\n    {table}Order.objects.create(kind='{view}')",
    ),
    "finish": (True, "if request.session.pop('step', None):\n    {table}Order.objects.create(kind='{view}')"),
    "resend": (True, "if request.session.pop('step', None):\n    send_mail('{view}', '', None, ['ida@example.com'])"),
    "leave": (False, "if request.session.pop('step', None):\n    {table}.objects.filter(pk=pk).update(name='gone')"),
    "edit": (False, "row = {load}\nrow.name = 'edited'\nrow.save()"),
    "cancel": (False, "{table}.objects.filter(pk=pk).update(state='cancelled')"),
}
# The first has a race only for more than half of the balance. The second leaves the right rows.
_DJANGO_SUBTLE_BODIES = {
    "overdraw": (
        "amount = int(request.GET['amount'])\n"
        "if {table}Order.objects.aggregate(used=Sum('amount', default=0))['used'] + amount > 100:\n"
        "    return HttpResponse(status=409)\n{table}Order.objects.create(kind='{view}', amount=amount)"
    ),
    "board": "row = {load}\nif row.state != 'open':\n    return HttpResponse(status=409)\nrow.state = 'used'\nrow.save()",
}
# Such words must not excuse a difference.
_TABLE_NAMES = ("Ticket", "Voucher", "AuditLog", "Notification")
_ENDINGS = ("History", "LogEntry", "Notification")
_ROUTE_WORDS = ("remove", "delete", "logout", "token", "get")
_READ = "row = sql.execute(text('SELECT * FROM {table} WHERE id = :pk{lock}'), dict(pk=pk)).one()\n"
_WRITE = "sql.execute(text('UPDATE {table} SET {columns} WHERE id = :pk'), dict(pk=pk, {values}))"
_SPEND = _WRITE.format(table="{table}", columns="balance = :balance", values="balance=row.balance - 1")
_ALCHEMY_BODIES = {
    "spend": (True, _READ.format(table="{table}", lock="") + _SPEND),
    "lock": (False, _READ.format(table="{table}", lock=" FOR UPDATE") + _SPEND),
    "subtract": (False, _WRITE.format(table="{table}", columns="balance = balance - 1", values="")),
    "claim": (
        True,
        (
            "if not sql.scalar(text('SELECT count(*) FROM {table}order')):\n"
            "    sql.execute(text('INSERT INTO {table}order VALUES (:kind)'), dict(kind='{view}'))"
        ),
    ),
    "edit": (
        False,
        _READ.format(table="{table}", lock="")
        + _WRITE.format(table="{table}", columns="name = :name, state = :state", values="name='a', state=row.state"),
    ),
    "cancel": (False, _WRITE.format(table="{table}", columns="state = :state", values="state='cancelled'")),
}
_PAIR = ("edit", "cancel")
# The finder cannot repeat this, so it must not call the request covered.
_OBSTACLE = "subprocess.run(['true'], check=True)\n"


@dataclass
class View:
    """It has one test for each amount, which sends one request."""

    name: str
    table: str
    body: str
    amounts: tuple[int, ...] = (100,)


@dataclass
class Suite:
    stack: str
    views: list[View] = field(default_factory=list)
    # The method `save` of each model.
    saves: dict[str, str] = field(default_factory=dict)
    # The views of each race: one for a double click, and two for a pair.
    races: list[set[str]] = field(default_factory=list)
    # Ctrl-C comes after the test with this number.
    interrupted_after: int | None = None
    # Words of the application → what the files have instead.
    renamed: dict[str, str] = field(default_factory=dict)

    def describe(self):
        return f"{self.stack}, {[view.name for view in self.views]}, Ctrl-C after {self.interrupted_after}"

    def write(self, folder):
        """Write `planted_suite.py` and its application, beside the files of `project`."""
        files = self._django_files() if self.stack.startswith("django") else self._alchemy_files()
        for name, text in files.items():
            (folder / name).parent.mkdir(exist_ok=True)
            for old, new in self.renamed.items():
                text = re.sub(rf"{old}(?!\d)", new, text)
            (folder / name).write_text(text)

    def _django_files(self):
        models = [_MODEL.format(table=table, save=save) for table, save in self.saves.items()]
        views, tests = [], []
        for number, view in enumerate(self.views):
            views.append(_DJANGO_VIEW.format(view=view.name, body=indent(view.body, " " * 4)))
            for amount in view.amounts:
                names = {"suffix": f"_{amount:03}", "view": view.name, "table": view.table}
                tests.append(_DJANGO_TEST.format(number=number, amount=amount, **names))
            if number == self.interrupted_after:
                tests.append(_DJANGO_INTERRUPT.format(number=number))
        return {
            "planted_settings.py": _SETTINGS,
            "planted/models.py": "".join(["from django.db import models, transaction\n", *models]),
            "planted/views.py": "".join([_DJANGO_VIEWS, *views]),
            "planted_suite.py": "".join([_DJANGO_SUITE, *tests]),
        }

    def _alchemy_files(self):
        views = [
            _ALCHEMY_VIEW.format(number=number, view=view.name, table=view.table, body=indent(view.body, " " * 8))
            for number, view in enumerate(self.views)
        ]
        return {"planted_suite.py": "".join([_ALCHEMY_SUITE, *views])}


def generate(seed):
    rng = random.Random(seed)
    suite = Suite(rng.choices(STACKS, [3, 3, 2, 1, 1, 1])[0])
    is_django = suite.stack.startswith("django")
    bodies, load = _DJANGO_BODIES if is_django else _ALCHEMY_BODIES, rng.choice(_LOADS)

    def add_view(kind, table, *, is_deferred=False):
        name, (has_race, body) = f"{kind}_{len(suite.views)}", bodies[kind]
        body = body.format(table=table, view=name, load=load.format(table=table))
        if is_deferred:  # a test case never runs it
            body = f"def work():\n{indent(body, ' ' * 4)}\nlater(work)"
        if has_race:
            suite.races.append({name})
            if rng.random() < 0.1:
                body = _OBSTACLE + body
        suite.views.append(View(name, table, body))
        return name

    single_kinds = [kind for kind in bodies if kind not in _PAIR]
    for kind in ("spend", "spend", *rng.choices(single_kinds, k=rng.randint(3, 6))):
        add_view(kind, "Wallet" if is_django else "wallet")
    if rng.random() < 0.7:
        # The pair has its own table, because the manual promises only two rivals for each request.
        suite.races.append({add_view(kind, "Booking" if is_django else "booking") for kind in _PAIR})
    suite.saves = {view.table: rng.choice(_SAVES) for view in suite.views}
    rng.shuffle(suite.views)
    if is_django and rng.random() < 0.2:
        suite.interrupted_after = rng.randrange(len(suite.views) - 1)
    if is_django and rng.random() < 0.5:
        for kind in ("lock", "spend", rng.choice(["claim", "rename", "spend"])):
            add_view(kind, "Wallet", is_deferred=True)
    return suite


def generate_subtle(seed):
    """Return a small suite of Django with races that depend on an amount, or that show only in the answers."""
    rng = random.Random(seed)
    suite = Suite(rng.choice(STACKS[:2]), saves={"Wallet": rng.choice(_SAVES)})
    bodies = {kind: (True, body) for kind, body in _DJANGO_SUBTLE_BODIES.items()}
    bodies |= {kind: _DJANGO_BODIES[kind] for kind in (rng.choice(["spend", "claim", "finish"]), "lock")}
    for number, (kind, (has_race, body)) in enumerate(rng.sample(sorted(bodies.items()), len(bodies))):
        name, load = f"{kind}_{number}", rng.choice(_LOADS).format(table="Wallet")
        suite.views.append(View(name, "Wallet", body.format(table="Wallet", view=name, load=load)))
        if has_race:
            suite.races.append({name})
    return suite


def with_more_tests(suite, seed):
    """Return the same application with further tests, whose smaller amounts show no race."""
    rng = random.Random(seed)
    views = [replace(view, amounts=(*rng.sample(range(1, 50), rng.randint(1, 3)), 100)) for view in suite.views]
    return replace(suite, views=views)


def with_other_names(suite, seed):
    """Return the same suite with other names of its tables, and with a word before the name of each route."""
    rng = random.Random(seed)
    routes = {view.name: f"{rng.choice(_ROUTE_WORDS)}__{view.name}" for view in suite.views}
    return replace(suite, renamed={"Wallet": rng.choice(_TABLE_NAMES), "Order": rng.choice(_ENDINGS), **routes})
