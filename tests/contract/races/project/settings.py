"""A project that keeps PostgreSQL, and has no setting for proofs."""

import importlib.util
import os
import sys
from urllib.parse import parse_qsl, urlsplit

if os.environ["DRIVER"] == "psycopg2":
    sys.modules["psycopg"] = None

TASK_PACKAGE = "django.tasks" if importlib.util.find_spec("django.tasks") else "django_tasks"
ROWS = urlsplit(os.environ["ROWS"])
SECRET_KEY = "for a test"
ROOT_URLCONF = "proofs"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["django.contrib.postgres", "jobs"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": ROWS.path[1:],
        "USER": ROWS.username,
        "OPTIONS": dict(parse_qsl(ROWS.query)),
        "TEST": {"TEMPLATE": "template0"},  # the other one has the clock of the simulator
    }
}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": os.environ["KEYS"]}}
CELERY_BROKER_URL = "memory://"
CELERY_TASK_ALWAYS_EAGER = True
TASKS = {
    "default": {"BACKEND": f"{TASK_PACKAGE}.backends.immediate.ImmediateBackend"},
    "never": {"BACKEND": f"{TASK_PACKAGE}.backends.dummy.DummyBackend"},
    "table": {"BACKEND": "jobs.models.TableBackend"},
}
if location := os.environ.get("CLUSTER"):
    INSTALLED_APPS.append("quorate.django")
    TASKS = {"default": {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {"LOCATION": location}}}
