"""The settings of the shop. Its cache, tasks and workflows are in one cluster, by default with its tables."""

import json
import os
import secrets
from pathlib import Path

SHOP_POSTGRESQL = json.loads(os.environ["SHOP_POSTGRESQL"])
_CLUSTER = os.environ["SHOP_DATABASE"]

if SHOP_POSTGRESQL:
    _ROWS = {"ENGINE": "django.db.backends.postgresql", **SHOP_POSTGRESQL}
    for _name in list(os.environ):
        if _name.startswith("PG"):  # PGHOSTADDR or PGSERVICE would lead to another server
            del os.environ[_name]
else:
    _ROWS = {"ENGINE": "quorate.django.postgresql", "NAME": _CLUSTER}
DATABASES = {"default": {**_ROWS, "CONN_MAX_AGE": None}}
CACHES = {"default": {"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": _CLUSTER}}
TASKS = {
    "default": {
        "BACKEND": "quorate.django.tasks.QuorateBackend",
        "OPTIONS": {
            "LOCATION": _CLUSTER,
            "ATTEMPTS": None,
            "BACKOFF": (0.5, 2),
            "LEASE": 8,
            "WORKFLOWS": [f"{__package__}.work.fulfil"],
        },
    }
}
INSTALLED_APPS = ["quorate.django", __package__]
MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]
ROOT_URLCONF = f"{__package__}.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "UTC"
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
SECRET_KEY = secrets.token_hex()  # the shop signs nothing
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"timed": {"format": "%(asctime)s %(process)d %(name)s: %(message)s"}},
    "handlers": {"console": {"class": "logging.StreamHandler", "formatter": "timed"}},
    "root": {"handlers": ["console"], "level": "WARNING"},
}

SHOP_HAS_BUG = bool(os.environ["SHOP_HAS_BUG"])
SHOP_HOLDS = Path(os.environ["SHOP_HOLDS"])
