"""Django's backends. Django is configured once in a process, so this module runs as a child, in a project."""

import json
import os
import pickle
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

from tests.releases.stored import LONG, PASSWORD, PHASES, Checks, deadline, wait_until
from tests.releases.third.common import TEXT, WAIT_S
from tests.releases.third.mappers import INVOICES, NEW_INVOICE, NOON, PRICES, check_mapper, ids

ENGINES = {"write": "quorate.django.db", "verify": "quorate.django.postgresql"}
PROJECT = {
    "settings.py": f"""
import importlib.util, os, socket
socket.gethostname = lambda: "worker"  # the result of a task has this name
SECRET_KEY, USE_TZ, TIME_ZONE = "{PASSWORD}", True, "Europe/Paris"
INSTALLED_APPS = ["quorate.django"] + ([] if importlib.util.find_spec("django.tasks") else ["django_tasks"])
DATABASES = {{"default": {{"ENGINE": os.environ["STORED_ENGINE"], "NAME": os.environ["STORED_URL"]}}}}
CACHES = {{"default": {{"BACKEND": "quorate.django.cache.QuorateCache"}}}}
STORAGES = {{"default": {{"BACKEND": "quorate.django.storage.QuorateStorage"}}}}
TASKS = {{"default": {{"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {{"KEEP_RESULTS": "{LONG}"}}}}}}
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
""",
    "receipts.py": """
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

@task()
def write(number, *, title):
    return {"number": number, "title": title}
""",
}


def django_model(p: str) -> Any:
    from django.db import models

    class Meta:
        app_label, db_table = p, f"{p}_invoices"

    fields = {
        "id": models.BigAutoField(primary_key=True),
        "price": models.DecimalField(max_digits=14, decimal_places=2, unique=True),
        "amount": models.DecimalField(max_digits=30, decimal_places=18, unique=True),
        "at": models.DateTimeField(unique=True),
        "day": models.DateField(db_index=True),
        "token": models.UUIDField(unique=True),
        "title": models.CharField(max_length=40, unique=True),
        "details": models.JSONField(),
        "scan": models.BinaryField(),
        "is_paid": models.BooleanField(),
    }
    return type("Invoice", (models.Model,), {"__module__": "receipts", "Meta": Meta, **fields})


def run_tasks(result_ids: list[str]) -> list[Any]:
    import receipts

    def results() -> list[Any]:
        return [receipts.write.get_result(one) for one in result_ids]

    command = [sys.executable, "-m", "django", "quorate_worker"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as worker:
        try:
            wait_until(lambda: all(one.is_finished for one in results()) or worker.poll() is not None)
        finally:
            worker.terminate()
    return results()


def write_django(p: str, notes: dict[str, Any]) -> None:
    import receipts
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache
    from django.core.files.base import ContentFile
    from django.core.files.storage import default_storage
    from django.db import connection, transaction

    model = django_model(p)
    with connection.schema_editor() as editor:
        editor.create_model(model)
    with transaction.atomic():
        for row in INVOICES[:4]:
            model.objects.create(**row)
        model.objects.bulk_create([model(**row) for row in INVOICES[4:]])
    cache.set_many({f"{p}:row": INVOICES[0], f"{p}:count": 41, p + "k" * 200: TEXT}, None)
    session = SessionStore()
    session["user"] = TEXT
    session.set_expiry(datetime(2100, 1, 1, tzinfo=UTC))
    session.save()
    notes["session"] = session.session_key
    default_storage.save(f"{p}/thé.txt", ContentFile(TEXT.encode()))
    if p == PHASES[0]:
        notes["finished task"] = run_tasks([receipts.write.enqueue(1, title=TEXT).id])[0].id
    with transaction.atomic():
        notes["waiting task"] = receipts.write.enqueue(2, title=p).id


def check_django(p: str, notes: dict[str, Any]) -> Checks:
    import receipts
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import cache
    from django.core.files.storage import default_storage
    from django.db import connection, models, transaction

    model = django_model(p)

    def read() -> list[dict[str, Any]]:
        return [row | {"scan": bytes(row["scan"])} for row in model.objects.order_by("id").values(*NEW_INVOICE)]

    def matches(order: str = "id", **lookups: object) -> list[int]:
        rows = model.objects.alias(title_bytes=models.functions.Collate("title", "C"))
        return list(rows.filter(**lookups).order_by(order).values_list("id", flat=True))

    def find(column: str, comparison: str = "", value: object = None) -> list[int]:
        if column == "title" and comparison != "exact":  # the release sorted text by its bytes
            column = "title_bytes"
        return matches(column, **({f"{column}__{comparison}": value} if comparison else {}))

    def add(row: dict[str, Any]) -> None:
        with transaction.atomic():
            model.objects.create(**row)

    totals = model.objects.aggregate(sum=models.Sum("price"), max=models.Max("amount"))
    yield "sum, largest", totals, {"sum": sum(map(Decimal, PRICES)), "max": Decimal("1234567.5")}
    yield "price in", matches(price__in=[Decimal("0.1"), Decimal("-12.5")]), [2, 7]
    yield "amount between", matches("amount", amount__range=(Decimal(-4), Decimal(10))), [3, 2, 6, 5]
    yield "two columns", matches(price__gt=models.F("amount")), [3, 5, 6, 8]
    yield "time in another zone", matches(at=NOON.astimezone(ZoneInfo("Asia/Kolkata"))), [3]
    yield "parts of a time", matches(at__year=2026, at__hour=14), [1, 3, 5, 8]
    yield "JSON", (matches(details__city="茶"), matches(details__größe__cm__gt=50)), ([2], [7, 8])
    yield "JSON equals", matches(details=INVOICES[3]["details"]), [4]
    yield "text", (matches(title__contains="aß"), matches(title__istartswith="zo")), ([3], [1, 8])
    yield from check_mapper(INVOICES, NEW_INVOICE, read, find, add)
    model.objects.get(id=6).save()  # an old row that is written again keeps its place
    field = models.IntegerField(default=0)
    field.set_attributes_from_name("copies")
    with connection.schema_editor() as editor:  # copies the table
        editor.add_field(model, field)
    rows = [*INVOICES, NEW_INVOICE]
    yield "after a migration", (read(), find("price"), find("amount")), (rows, ids(rows, "price"), ids(rows, "amount"))
    model.objects.filter(id=1).update(amount=models.F("amount") + Decimal("0.25"))
    yield "arithmetic", find("amount", "exact", Decimal("10.5")), [1]
    yield "cache", (cache.get(f"{p}:row"), cache.incr(f"{p}:count"), cache.get(p + "k" * 200)), (INVOICES[0], 42, TEXT)
    yield "session", SessionStore(notes["session"]).get("user"), TEXT
    yield "upload", default_storage.open(f"{p}/thé.txt").read(), TEXT.encode()
    if p == PHASES[0]:
        finished, waiting = (receipts.write.get_result(notes[f"{name} task"]) for name in ("finished", "waiting"))
        yield "finished task", finished.return_value, {"number": 1, "title": TEXT}
        yield "waiting task", (waiting.status, waiting.args, waiting.kwargs), ("READY", [2], {"title": p})
    else:
        yield "task runs", run_tasks([notes["waiting task"]])[0].return_value, {"number": 2, "title": p}


def run_django(action: str, phases: Sequence[str], url: str, stem: Path) -> list[tuple[str, object, object]]:
    """Write or verify phases in a child process, and return their checks. The notes are in STEM-PHASE.json."""
    with tempfile.TemporaryDirectory() as project:
        for name, text in PROJECT.items():
            (Path(project) / name).write_text(text)
        paths = os.pathsep.join([project, *filter(None, sys.path)])
        variables = os.environ | {"DJANGO_SETTINGS_MODULE": "settings", "STORED_URL": url, "PYTHONPATH": paths}
        variables["STORED_ENGINE"] = ENGINES[action]
        command = [sys.executable, "-m", __name__, action, stem, *phases]
        subprocess.run(command, cwd=project, env=variables, timeout=5 * WAIT_S, check=True)
        return pickle.loads((Path(project) / "checks").read_bytes())


def main(action: str, stem: str, *phases: str) -> None:
    import django

    django.setup()
    checks = []
    for phase in phases:
        notes = Path(f"{stem}-{phase}.json")
        if action == "write":
            write_django(phase, found := {})
            notes.write_text(json.dumps(found))
        else:
            with deadline(2 * WAIT_S):
                checks += [
                    (f"{phase}, {what}", *pair) for what, *pair in check_django(phase, json.loads(notes.read_text()))
                ]
    Path("checks").write_bytes(pickle.dumps(checks))


if __name__ == "__main__":
    main(*sys.argv[1:])
