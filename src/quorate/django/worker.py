"""The app of `quorate worker quorate.django.worker`, for the project in DJANGO_SETTINGS_MODULE."""

import json
import os

import django

django.setup()

from quorate.django.tasks.runner import create_app  # noqa: E402  (it needs the settings)

# `manage.py quorate_worker` passes its choice of backend and queues.
app = create_app(*json.loads(os.environ.pop("QUORATE_DJANGO_WORKER", '["default"]')))
