"""The app of `quorate worker quorate.django.worker`, for the project in DJANGO_SETTINGS_MODULE."""

import importlib
import json
import logging
import os

import django
from django.conf import settings

django.setup()

from quorate.django.tasks.runner import create_app  # noqa: E402  (it needs the settings)

# The site, management commands and Celery's workers all import the views, which may connect receivers of signals.
if urls := getattr(settings, "ROOT_URLCONF", None):
    try:
        importlib.import_module(urls)
    except Exception:  # the machine of a worker may lack what only the site needs
        logging.getLogger("quorate.workers").exception("cannot import ROOT_URLCONF; tasks run without its modules")

# `manage.py quorate_worker` passes its choice of backend and queues.
app = create_app(*json.loads(os.environ.pop("QUORATE_DJANGO_WORKER", '["default"]')), waits=True)
