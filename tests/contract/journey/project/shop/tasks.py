import time
from pathlib import Path

from celery import signals

from quorate.django import exactly_once
from shop import app
from shop.models import Invoice, Product


@app.task
@exactly_once
def write_invoice(reference):
    Invoice.objects.create(reference=reference)
    while Path("hold").exists():
        Path("held").touch()
        time.sleep(0.1)


@app.task
def count_stock():
    """Nothing repeats this task, so it fails if it loses its connection."""
    return sum(Product.objects.get(id=number).stock for number in Product.objects.values_list("id", flat=True))


def note_start(task, **_signal):
    task.request.began = time.monotonic()


def note_end(task, state, **_signal):
    with Path("tasks.log").open("a") as log:
        log.write(f"{task.request.began} {time.monotonic()} {state}\n")


@signals.worker_init.connect
def keep_log(**_signal):
    """The race finder runs tasks without a worker, and leaves out those that write to a file."""
    signals.task_prerun.connect(note_start)
    signals.task_postrun.connect(note_end)
