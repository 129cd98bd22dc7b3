"""The settings of the shop. Its tables, cache, tasks and workflows are in one cluster."""

import os
import secrets
from pathlib import Path

DATABASES = {"default": {"ENGINE": "quorate.django", "NAME": os.environ["SHOP_DATABASE"], "CONN_MAX_AGE": None}}
CACHES = {"default": {"BACKEND": "quorate.django.cache.QuorateCache"}}
TASKS = {
    "default": {
        "BACKEND": "quorate.django.tasks.QuorateBackend",
        "OPTIONS": {"ATTEMPTS": None, "BACKOFF": (0.5, 2), "LEASE": 8, "WORKFLOWS": [f"{__package__}.work.fulfil"]},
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
