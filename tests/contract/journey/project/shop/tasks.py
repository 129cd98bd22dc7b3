import time
from pathlib import Path

from quorate.django import exactly_once
from shop import app
from shop.models import Invoice


@app.task
@exactly_once
def write_invoice(reference):
    Invoice.objects.create(reference=reference)
    while Path("hold").exists():
        Path("held").touch()
        time.sleep(0.1)
