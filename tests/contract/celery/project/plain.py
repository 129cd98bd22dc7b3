"""An app of Celery without a database."""

import json
import os

import calls
from celery import Celery

app = Celery("plain", broker=os.environ["BROKER"], backend=os.environ["RESULTS"])
app.conf.update(broker_transport="quorate.celery:Transport", **json.loads(os.environ.get("SETTINGS", "{}")))


@app.task(name="record")
def record(text):
    calls.record(text)
    return text
