"""Django. It is configured once in a process, so it runs in a child, as a project with these two modules."""

import contextlib
import dataclasses
import json
import logging
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

from tests.releases.fourth.common import NOON, WAIT_S, Answers, Site, as_postgresql, error_of, shown
from tests.releases.fourth.databases import check_file
from tests.releases.fourth.mappers import ITEM_COUNT, ORDERED, item
from tests.releases.stored import LONG, PASSWORD, PHASES, Checks, Verifier, deadline, wait_until
from tests.releases.third.common import TEXT
from tests.releases.trees import ROOT

PROJECT = {
    "settings.py": f"""
import importlib.util, json, os, socket
socket.gethostname = lambda: "worker"  # the result of a task has this name
SECRET_KEY, USE_TZ, TIME_ZONE, ALLOWED_HOSTS = "{PASSWORD}", True, "Europe/Paris", ["testserver"]
INSTALLED_APPS = ["quorate.django", "django.contrib.postgres"]
INSTALLED_APPS += [] if importlib.util.find_spec("django.tasks") else ["django_tasks"]
DATABASES = {{"default": json.loads(os.environ["STORED_DATABASE"])}}
STORAGES = {{"default": {{"BACKEND": "quorate.django.storage.QuorateStorage", "OPTIONS": {{"private": True}}}}}}
MEDIA_URL, ROOT_URLCONF = "/media/", "quorate.django.urls"
SCHEDULES = {{"yearly": {{"task": "receipts.remind", "every": "0 3 1 1 *", "kwargs": {{"days": 3}}}}}}
OPTIONS = {{"KEEP_RESULTS": "{LONG}", "SCHEDULES": SCHEDULES}}
TASKS = {{"default": {{"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": OPTIONS}}}}
""",
    "receipts.py": """
import dataclasses, datetime, decimal, traceback
from django.db import connection, transaction
from quorate.django import client
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

traceback.StackSummary.format = lambda *_, **__: []  # a stored traceback would name the paths of this machine

@dataclasses.dataclass
class Receipt:
    amount: decimal.Decimal
    at: datetime.datetime

@task()
@transaction.atomic
def refund(amount: decimal.Decimal, *, at: datetime.datetime) -> Receipt:
    connection.cursor().execute("INSERT INTO refunds VALUES (%s)", [amount])
    if amount < 0:
        raise ValueError("no such refund")
    return Receipt(amount, at)

@task()
def repeat(text, count):
    return text * count

@task()
def remind(days):
    client().put("reminded:" + connection.settings_dict["NAME"].partition("?")[0].rpartition("/")[2], days)
""",
}
AMOUNTS = {"finished": "12345678901234567890.10", "failed": "-1", "waiting": "4.50", "delayed": "7"}
FAR = datetime(2100, 1, 1, tzinfo=UTC)


def django_model() -> Any:
    from django.contrib.postgres import constraints, fields, indexes, search
    from django.db import models as m
    from django.db.models.functions import Lower, Now, Upper

    class Item(m.Model):
        id = m.BigAutoField(primary_key=True)
        title = m.CharField(max_length=20, unique=True)
        price = m.DecimalField(max_digits=12, decimal_places=2, unique=True)
        amount = m.DecimalField(max_digits=38, decimal_places=18, unique=True)
        at, day, opens = m.DateTimeField(unique=True), m.DateField(unique=True), m.TimeField(unique=True)
        span, token = m.DurationField(unique=True), m.UUIDField(unique=True)
        ratio, big = m.FloatField(unique=True), m.BigIntegerField(unique=True)
        body, details, tags = m.TextField(), m.JSONField(), fields.ArrayField(m.CharField(max_length=20))
        rates = fields.ArrayField(m.DecimalField(max_digits=20, decimal_places=3))
        scan, is_paid, place = m.BinaryField(), m.BooleanField(), m.PositiveSmallIntegerField()
        host, code = m.GenericIPAddressField(db_default="2001:db8::1"), m.SlugField(db_collation="C", null=True)
        made, until = m.DateTimeField(db_default=Now()), m.DateTimeField(null=True)
        parent = m.ForeignKey("self", m.DO_NOTHING, null=True)
        loud = m.GeneratedField(expression=Upper("title"), output_field=m.TextField(), db_persist=True)

        class Meta:
            app_label = "shop"

    period = m.Func("at", "until", function="TSTZRANGE", output_field=fields.DateTimeRangeField())
    Item._meta.indexes = [
        *(indexes.GinIndex(fields=[name], name=f"gin_{name}") for name in ("details", "tags")),
        indexes.GinIndex(search.SearchVector("title", "body", config="english"), name="gin_words"),
        indexes.GistIndex(fields=["body"], opclasses=["gist_trgm_ops"], name="gist_body"),
        m.Index(Upper("title"), name="upper_title"),
        m.Index(fields=["-place"], condition=m.Q(is_paid=False), include=["price"], name="unpaid"),
    ]
    Item._meta.constraints = [
        m.UniqueConstraint(fields=["place"], deferrable=m.Deferrable.DEFERRED, name="one_place"),
        m.UniqueConstraint(fields=["scan", "code"], nulls_distinct=False, name="one_scan"),
        m.UniqueConstraint(Lower("title"), condition=m.Q(place__gte=17), name="one_title"),
        m.CheckConstraint(condition=m.Q(code__regex=r"^\w+$"), name="one_word"),
        constraints.ExclusionConstraint(name="apart", expressions=[(period, "&&")], condition=m.Q(until__isnull=False)),
    ]
    return Item


def fill_django(model: Any) -> None:
    from django.db import connection

    with connection.schema_editor() as editor:
        editor.execute("CREATE EXTENSION IF NOT EXISTS pg_trgm")
        editor.execute("CREATE TABLE refunds (amount numeric)")
        editor.create_model(model)
    model.objects.create(**item(0), place=0, until=FAR)
    model.objects.bulk_create([model(**item(n), place=n, parent_id=1) for n in range(1, ITEM_COUNT)])


def django_lookups(model: Any) -> dict[str, Any]:
    from django.contrib.postgres.search import SearchQuery, SearchVector

    words = model.objects.alias(words=SearchVector("title", "body", config="english"))
    lookups = {
        **{name: item(7)[name] for name in ORDERED},
        "details__contains": {"size": {"cm": 2}},
        "details__has_key": "key2",
        "tags__contains": ["Zoë"],
        "body__trigram_similar": "dogs run generous",
        "title__iexact": "ZOË",
        "words": SearchQuery("cat run", config="english"),
    }
    return {name: words.filter(**{name: value}) for name, value in lookups.items()}


def ask_django(model: Any) -> Answers:
    from django.db import connection, models, transaction

    rows, new = model.objects, item(ITEM_COUNT) | {"place": ITEM_COUNT}

    def lookups() -> Answers:
        for name, found in django_lookups(model).items():
            yield name, sorted(found.values_list("place", flat=True))
        for name in ORDERED:
            yield f"{name} up to", list(rows.filter(**{f"{name}__lte": new[name]}).order_by(name).values_list("place"))
        yield "partial", list(rows.filter(is_paid=False).order_by("-place").values_list("price")[:3])

    yield from ((f"row {row[0]}", row) for row in rows.order_by("id").values_list("id", *new, "host", "loud", "parent"))
    yield "sums", rows.aggregate(*map(models.Sum, ("price", "amount", "span")))
    yield from lookups()
    wrong = [("place", 3), ("place", -1), ("title", "éMILE"), ("code", "a b"), ("until", FAR), ("parent_id", 999)]
    for name, value in [*((name, item(3)[name]) for name in (*ORDERED, "scan")), *wrong]:
        yield f"a wrong {name}", error_of(transaction.atomic(rows.create), **new | {name: value})
    added = rows.create(**new)
    yield "defaults", (added.id > ITEM_COUNT, added.host, added.loud, abs(added.made.timestamp() - time.time()) < 3600)
    with transaction.atomic():
        rows.filter(id=10).update(place=10, body="Cats run", tags=[], details={}, amount=models.F("amount") / 3)
        rows.filter(id=11).update(place=9)
        rows.filter(id=6).delete()
        rows.filter(id=8).update(**item(7))  # an old row that is written again keeps its place
    yield from lookups()
    wider = models.DecimalField(max_digits=30, decimal_places=4, unique=True)
    wider.set_attributes_from_name("price")
    wider.model = model
    with connection.schema_editor() as editor:  # copies the table
        editor.alter_field(model, model._meta.get_field("price"), wider)
        editor.remove_constraint(model, model._meta.constraints[0])
    yield from lookups()
    with connection.cursor() as cursor:
        names = connection.introspection.get_constraints(cursor, "shop_item")
    yield "constraints", sorted(name for name in names if not name.endswith("_like"))


@contextlib.contextmanager
def django_worker() -> Iterator[None]:
    command = [sys.executable, "-m", "django", "quorate_worker"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as worker:
        try:
            yield
        finally:
            worker.terminate()


def write_django(site: Site) -> None:
    import receipts
    from django.core.files.base import ContentFile
    from django.core.files.storage import default_storage
    from django.db import transaction

    def enqueue(name: str, **options: Any) -> None:
        notes[name] = receipts.refund.using(**options).enqueue(Decimal(AMOUNTS[name]), at=NOON).id

    notes, ticks = site.notes, site.db.queue(f"schedule.app-{site.phase}:yearly")
    fill_django(django_model())
    notes["url"] = default_storage.url(default_storage.save("thé.txt", ContentFile(TEXT.encode())), expires=LONG)
    enqueue("finished")
    enqueue("failed")
    large = receipts.repeat.enqueue("tea ", 1_100_000 if site.phase == PHASES[0] else 1)  # above 4 MiB
    with django_worker():
        wait_until(lambda: all(receipts.refund.get_result(notes[name]).is_finished for name in ("finished", "failed")))
        wait_until(lambda: (large.refresh() or large.is_finished) and ticks.counts().delayed)
    notes |= {"large": large.id, "tick": ticks.jobs("delayed").jobs[0].id}
    with transaction.atomic():
        enqueue("waiting", priority=5)
        enqueue("delayed", run_after=FAR)


def check_django(site: Site) -> Checks:
    import receipts
    from django.db import connection
    from django.test import Client

    def result(name: str) -> Any:
        return receipts.refund.get_result(site.notes[name])

    model, name = django_model(), f"app-{site.phase}"
    for lookup, found in django_lookups(model).items():
        yield f"an index serves {lookup}", "SCAN shop_item" in found.explain(), False
    yield from as_postgresql(site.root, "django", ask_django(model))
    yield from check_file(site.db, name)
    yield "signed URL", Client().get(site.notes["url"]).getvalue(), TEXT.encode()
    yield "unsigned URL", Client().get(site.notes["url"].partition("?")[0]).status_code, 404
    yield "states", [result(one).status for one in AMOUNTS], ["SUCCESSFUL", "FAILED", "READY", "READY"]
    yield (
        "error",
        [(e.exception_class, "no such" in e.traceback) for e in result("failed").errors],
        [(ValueError, True)],
    )
    yield "options", (result("waiting").task.priority, result("delayed").task.run_after), (5, FAR)
    large = receipts.repeat.get_result(site.notes["large"])
    yield "large result", large.return_value == "tea " * large.args[1], True
    ticks = site.db.queue(f"schedule.{name}:yearly")
    yield "alarm of the schedule", ticks.job(site.notes["tick"]).state in ("delayed", "ready"), True
    first_tick = datetime(result("waiting").enqueued_at.year + 1, 1, 1, 2, tzinfo=UTC).timestamp()
    is_missed, done_count = time.time() > first_tick, ticks.counts().done
    ticks.run_now(site.notes["tick"])
    with django_worker():
        wait_until(
            lambda: result("waiting").is_finished and ticks.counts().done > done_count and ticks.counts().delayed
        )
        wait_until(lambda: not is_missed or site.db.get(f"reminded:{name}"))
    reminded = site.db.get(f"reminded:{name}")
    yield "a missed tick runs, and none early", reminded, b"3" if reminded and time.time() > first_tick else None
    for one in ("finished", "waiting"):
        yield f"{one} task", shown(dataclasses.astuple(result(one).return_value)), shown([Decimal(AMOUNTS[one]), NOON])
    with connection.cursor() as cursor:
        cursor.execute("SELECT CAST(amount AS text) AS text FROM refunds ORDER BY amount")
        yield "rows of tasks", cursor.fetchall(), [(AMOUNTS["waiting"],), (AMOUNTS["finished"],)]


def django_child() -> None:
    import django

    from quorate.django import client

    django.setup()
    logging.disable(logging.WARNING)
    action, phase, root, notes = json.loads(sys.argv[1])
    if action == "ask":
        fill_django(model := django_model())
        outcome: object = [shown(answer) for _, answer in ask_django(model)]
    elif action == "store":
        with deadline(4 * WAIT_S):
            write_django(Site(client(), phase, 0, Path(root), outcome := {}))
    else:
        verifier = Verifier(Path(root), 0, timeout_s=2 * WAIT_S)
        verifier.count(f"{action}, {phase}, Django", check_django(Site(client(), phase, 0, Path(root), notes)))
        outcome = verifier.passed, verifier.failed
    Path("outcome").write_text(json.dumps(outcome))


def run_django(database: dict[str, Any], action: str, phase: str, root: Path, notes: object = None) -> Any:
    with tempfile.TemporaryDirectory() as project:
        for name, text in PROJECT.items():
            (Path(project) / name).write_text(text)
        paths = os.pathsep.join([project, str(ROOT), *filter(None, sys.path)])
        variables = {"DJANGO_SETTINGS_MODULE": "settings", "STORED_DATABASE": json.dumps(database), "PYTHONPATH": paths}
        program, words = f"import {__name__}; {__name__}.django_child()", json.dumps([action, phase, str(root), notes])
        subprocess.run(
            [sys.executable, "-B", "-c", program, words], cwd=project, env=os.environ | variables, check=True
        )
        return json.loads((Path(project) / "outcome").read_text())


def django_database(port: int, phase: str, engine: str = "quorate.django.postgresql") -> dict[str, Any]:
    return {"ENGINE": engine, "NAME": f"quorate://127.0.0.1:{port + 1}/app-{phase}"}
