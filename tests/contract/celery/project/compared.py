"""The tasks and the producer of `comparison`. They use only Celery and Django, so they run on any broker and release."""

import json
import sys
import time
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import calls
import celery
import compared_scenes
import django
from celery import signals
from django.db import transaction

app = celery.Celery("compared")
app.config_from_object("django.conf:settings", namespace="CELERY")
django.setup()
results = {}


def note(kind, label):
    calls.record(json.dumps([kind, label, time.time()]))


signals.worker_ready.connect(lambda sender, **_: note("ready", sender.hostname.partition("@")[0]), weak=False)


@app.task(name="work", bind=True, max_retries=None)
def work(self, *earlier, label, retry_count=0, retry_s=0, fails=False):
    note("run", label)
    if self.request.retries < retry_count:
        raise self.retry(countdown=retry_s)
    if fails:
        raise ValueError(label)
    return [*earlier, label]


def wait_for_release(label):
    note("run", label)
    while f'["release", "{label}"' not in calls.PATH.read_text():
        time.sleep(0.05)


hold = app.task(name="hold")(wait_for_release)
globals().update(compared_scenes.define(app, note, wait_for_release))


def signature_of(shape):
    if "label" in shape:
        options = {name: shape[name] for name in ("queue", "priority", "expires") if name in shape}
        arguments = {name: shape[name] for name in ("label", "retry_count", "retry_s", "fails") if name in shape}
        return work.signature(kwargs=arguments, **options)
    parts = [signature_of(part) for part in shape["parts"]]
    if shape["kind"] == "chord":
        return celery.chord(parts[:-1], parts[-1])
    return {"chain": celery.chain, "group": celery.group}[shape["kind"]](*parts)


def delay_options(form, delay_s):
    due = datetime.fromtimestamp(time.time(), UTC) + timedelta(seconds=delay_s)
    return {
        "countdown": {"countdown": delay_s},
        "zone": {"eta": due.astimezone(ZoneInfo("Asia/Kolkata"))},
        "naive": {"eta": due.replace(tzinfo=None)},
        "text": {"eta": due.replace(tzinfo=None).isoformat()},
    }[form]


def send(name, shape, form="countdown", delay_s=0, count=1, is_atomic=False):
    """Many copies have no results, which would only be slow."""
    options = delay_options(form, delay_s) if delay_s else {}
    if count > 1:
        options["ignore_result"] = True
    signature = signature_of(shape)
    if is_atomic:
        with transaction.atomic():
            sent = [signature.apply_async(**options) for _ in range(count)]
    else:
        sent = [signature.apply_async(**options) for _ in range(count)]
    results[name] = sent[0]


def occupy(label, queue):
    hold.apply_async([label], queue=queue)


def revoke(name, worker_count):
    return len(app.control.revoke(results[name].id, reply=True, limit=worker_count, timeout=20))


def result_of(name):
    """Return None while there is no result."""
    result = results[name]
    if not result.ready():
        return None
    try:
        return repr(result.get(10))
    except Exception as error:
        return type(error).__name__


def produce():
    """Call the function that each line names, and print its result."""
    for line in sys.stdin:
        function, options = json.loads(line)
        print(json.dumps(globals()[function](**options)), flush=True)
