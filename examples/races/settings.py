"""Run the proofs with `python -m django test --settings settings`."""

import os

SECRET_KEY = "only for tests"
INSTALLED_APPS = ["market"]
ROOT_URLCONF = "market.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "quorate.django.postgresql",
        "NAME": os.environ.get("MARKET_DATABASE", "quorate:///market?directory=data"),
    }
}
CACHES = {"default": {"BACKEND": "quorate.django.cache.QuorateCache"}}
TASKS = {"default": {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {"ATTEMPTS": 3, "LEASE": 3}}}
