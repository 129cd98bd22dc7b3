"""A project that has added our app and two settings to Celery. It has no TASKS."""

import json
import os
from urllib.parse import parse_qsl, urlsplit

ROWS = urlsplit(os.environ["ROWS"])
SECRET_KEY = "for a test"
USE_TZ = True
INSTALLED_APPS = ["quorate.django", *os.environ.get("MORE_APPS", "").split()]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": ROWS.path[1:],
        "USER": ROWS.username,
        "OPTIONS": dict(parse_qsl(ROWS.query)),
        "TEST": {"TEMPLATE": "template0"},
    }
}
CELERY_BROKER_TRANSPORT = "quorate.celery:Transport"
CELERY_BROKER_URL = os.environ["BROKER"]
CELERY_RESULT_BACKEND = os.environ["RESULTS"]
CELERY_ACCEPT_CONTENT = ["json", "pickle", "msgpack", "yaml"]
globals().update(json.loads(os.environ.get("SETTINGS", "{}")))
