"""A project whose rows are in PostgreSQL if PROBE_POSTGRESQL has a URL, and otherwise in the cluster."""

import os

from admin_settings import *  # noqa: F403

URL = os.environ["PROBE_DATABASE"]
DATABASES = {"default": {"ENGINE": "quorate.django.postgresql", "NAME": URL}}
if "PROBE_POSTGRESQL" in os.environ:
    from psycopg.conninfo import conninfo_to_dict

    PARTS = {word.upper(): text for word, text in conninfo_to_dict(os.environ["PROBE_POSTGRESQL"]).items()}
    DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": PARTS.pop("DBNAME"), **PARTS}}
    DATABASES["default"]["TEST"] = {"TEMPLATE": "template0"}  # template1 has the clock of the simulator
INSTALLED_APPS = [*INSTALLED_APPS, "quorate.django"]  # noqa: F405
CACHES = {"default": {"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": URL}}
STORAGES = {"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}}
for backend in TASKS.values():  # noqa: F405
    backend["OPTIONS"] |= {"LOCATION": URL, "CONCURRENCY": 8}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"own": {"class": "logging.StreamHandler"}},
    "loggers": {name: {"handlers": ["own"], "level": "INFO"} for name in ("django_tasks", "django.tasks")},
}
