"""Data that names our classes by modules which no longer exist: `python class_names.py STEP DIRECTORY`.

It has pickles in Django's cache, the errors of Django's tasks, and typed payloads.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import django
from django.core.cache import cache

import quorate.sql
from quorate.base.common.instances import Instance
from quorate.base.common.reply import ReplyError
from quorate.base.env import Address
from quorate.base.env.trace_context import TraceContext
from quorate.base.payloads import decode, encode

STEP, DIRECTORY = sys.argv[1:]
SETTINGS = """
import importlib.util, os, socket, traceback
socket.gethostname = lambda: "worker"
traceback.StackSummary.format = lambda *_, **__: []  # a stored traceback would name the paths of this machine
INSTALLED_APPS = ["quorate.django"] + ([] if importlib.util.find_spec("django.tasks") else ["django_tasks"])
DATABASES = dict(default=dict(ENGINE="quorate.django.postgresql", NAME=os.environ["STORED_URL"]))
CACHES = dict(default=dict(BACKEND="quorate.django.cache.QuorateCache"))
TASKS = dict(default=dict(BACKEND="quorate.django.tasks.QuorateBackend", OPTIONS=dict(KEEP_RESULTS="36500d")))
SECRET_KEY, USE_TZ = "for a test", True
"""
TASKS = """
import quorate.sql
from quorate.django.tasks.framework import base

@base.task
def fail(name):
    raise getattr(quorate.sql, name)("no")
"""
ERROR_NAMES = ("Error", "IntegrityError", "OperationalError", "SerializationFailure", "Deadlock", "LockTimeout")
RECORDS = [
    Address("10.0.0.1", 6380),
    Instance(id="a", host="10.0.0.1", port=80, meta={"version": "2"}),
    ReplyError("ERR", "no"),
    TraceContext(1, 2, state="a=b"),
]
PAYLOAD_TYPE = list[Address | Instance | ReplyError | TraceContext]
PAYLOAD, RESULT_IDS = Path(DIRECTORY, "payload.json"), Path(DIRECTORY, "results.json")


def write():
    from failures import fail

    cache.set_many({"records": RECORDS, "errors": [getattr(quorate.sql, name)("no") for name in ERROR_NAMES]}, None)
    PAYLOAD.write_bytes(encode(RECORDS, "the records", PAYLOAD_TYPE))
    results = [fail.enqueue(name) for name in ERROR_NAMES]
    RESULT_IDS.write_text(json.dumps([result.id for result in results]))
    with subprocess.Popen([sys.executable, "-m", "django", "quorate_worker"], cwd=DIRECTORY) as worker:
        try:
            deadline = time.monotonic() + 120
            while not all(fail.get_result(result.id).is_finished for result in results):
                assert time.monotonic() < deadline, "the worker has not run the tasks"
                time.sleep(0.1)
        finally:
            worker.terminate()
    for result in results:
        assert fail.get_result(result.id).errors[0].exception_class_path.startswith("quorate.common.sql_errors.")


def verify():
    from failures import fail

    assert b'"quorate.env.network.Address"' in PAYLOAD.read_bytes()
    for records in (cache.get("records"), decode(PAYLOAD.read_bytes(), PAYLOAD_TYPE, "the records")):
        assert [(type(record), record) for record in records] == [(type(record), record) for record in RECORDS]
    errors = [(getattr(quorate.sql, name), "no") for name in ERROR_NAMES]
    assert [(type(error), str(error)) for error in cache.get("errors")] == errors
    results = map(fail.get_result, json.loads(RESULT_IDS.read_text()))
    assert [(error.exception_class, error.message) for result in results for error in result.errors] == errors
    print(len(RECORDS), "records,", len(errors), "errors")


Path(DIRECTORY, "settings.py").write_text(SETTINGS)
Path(DIRECTORY, "failures.py").write_text(TASKS)
sys.path.insert(0, DIRECTORY)
os.environ.update(DJANGO_SETTINGS_MODULE="settings", STORED_URL=f"quorate:///app?directory={DIRECTORY}/data")
django.setup()
{"write": write, "verify": verify}[STEP]()
