"""A further storage must not be published through the URL of another one."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]

PROGRAM = """
import django
from django.conf import settings
def entry(**options):
    return {"BACKEND": "quorate.django.storage.QuorateStorage", "OPTIONS": {"location": "quorate://db/shop"} | options}
settings.configure(MEDIA_URL="/media/", STORAGES={"default": entry(), "exports": entry(**%r)})
django.setup()
import quorate.django.urls
"""


@pytest.mark.parametrize(
    ("options", "is_refused"), [({}, True), ({"private": True}, False), ({"location": "quorate://db/exports"}, False)]
)
def test_a_storage_without_a_url_may_not_share_the_bucket_of_a_public_one(options, is_refused):
    done = subprocess.run([sys.executable, "-c", PROGRAM % options], capture_output=True, text=True, timeout=60)
    assert (done.returncode, "would publish its files" in done.stderr) == (int(is_refused), is_refused), done.stderr
