"""The shop that wrote the data of 0.5.0, and what it stored. Each task adds its name to the table `effects`, once."""

import hashlib

STAGES = (1, 2, 3, 4)
STAGES_WITH_WORK = (2, 4)
PASSWORD = "only-for-this-test"
TEXT = "Zoë's 茶 ß İ 🙂"
# The second one needs a restart, and a recovery fails without it.
SETTINGS = {"work_mem": "13MB", "max_locks_per_transaction": "96"}
CELERY_QUEUE, DJANGO_QUEUE = "shop:celery:celery", "shop:default"

PROJECT = {
    "settings.py": f"""
import importlib.util, os

SECRET_KEY, USE_TZ, TIME_ZONE = "{PASSWORD}", True, "UTC"
INSTALLED_APPS = ["quorate.django"] + ([] if importlib.util.find_spec("django.tasks") else ["django_tasks"])
SERVER = dict(HOST="127.0.0.1", PORT=os.environ["STORED_PORTS"] + "31", NAME="app", USER="app", PASSWORD="{PASSWORD}")
DATABASES = dict(default=dict(ENGINE="django.db.backends.postgresql", **SERVER))
CELERY_BROKER_TRANSPORT, CELERY_BROKER_URL = "quorate.celery:Transport", os.environ["STORED_URL"]
CELERY_BROKER_TRANSPORT_OPTIONS = dict(keep_failed="36500d", lease=60)
CELERY_ACCEPT_CONTENT = ["json", "msgpack"]
OPTIONS = dict(LOCATION=CELERY_BROKER_URL, KEEP_RESULTS="36500d", LEASE=60, CAPTURE_CONTEXT="hooks.capture", RESTORE_CONTEXT="hooks.restore")
TASKS = dict(default=dict(BACKEND="quorate.django.tasks.QuorateBackend", OPTIONS=OPTIONS))
""",
    "hooks.py": f"""
import contextlib, contextvars

tenant = contextvars.ContextVar("tenant")

def capture():
    return dict(tenant=dict(names=[{TEXT!r}]))

@contextlib.contextmanager
def restore(context):
    tenant.set(context["tenant"]["names"][0])
    yield
""",
    "shop.py": f"""
import json, os
import hooks
from celery import Celery
from django.db import connection
from quorate.django import exactly_once
from quorate.django.tasks import report_progress, task_options
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

TEXT = {TEXT!r}
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")

def add_effect(name, text):
    connection.cursor().execute("INSERT INTO effects (name, text) VALUES (%s, %s)", [name, text])
    return text

@app.task
def plain(text, name, times=1):
    return add_effect(name, TEXT if text == TEXT * times else "other arguments")

@app.task
@exactly_once
def once(text, name):
    return add_effect(name, text)

@task
@task_options(attempts=3, retry_on=ConnectionError, key=lambda name: name)
@exactly_once
def invoice(name):
    report_progress(dict(page=7))
    return add_effect(name, hooks.tenant.get())

def results(ids):
    invoice.enqueue("finished task")  # its key is still in use
    found = {{name: invoice.get_result(one) for name, one in ids.items()}}
    return dict(
        statuses=[found[name].status for name in ("finished task", "dead task", "retried task")],
        value=found["finished task"].return_value, progress=found["finished task"].progress,
        message=found["dead task"].errors[-1].message, errors=len(found["retried task"].errors),
    )

def answer(value):
    print(json.dumps(value), flush=True)
    os._exit(0)
""",
}
RESULTS = {
    "statuses": ["SUCCESSFUL", "FAILED", "READY"],
    "value": TEXT,
    "progress": {"page": 7},
    "message": TEXT,
    "errors": 1,
}
FINISHED = ["finished message", "finished task"]
RETRIED = ["dead plain", "dead once", "dead task", "retried task"]


def waiting_work(stage: int) -> list[str]:
    kinds = [f"{kind} {state}" for kind in ("plain", "first", "second", "task") for state in ("offered", "new")]
    return [
        f"{kind} {one}"
        for one in STAGES_WITH_WORK
        if one <= stage
        for kind in ("direct", "urgent", "packed", "large", *kinds)
    ]


def orders_of(stage: int) -> list[tuple[int, int, str]]:
    """Each stage adds 200 orders, deletes one, and changes every tenth."""
    numbers = range(stage, 200 * stage)
    return [(n, stage if n % 10 == 0 else n // 200 + 1, hashlib.md5(b"%d" % n).hexdigest() + TEXT) for n in numbers]
