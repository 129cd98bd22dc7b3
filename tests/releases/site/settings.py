"""A site as the manual of 0.6.0 sets it up. The name in its URL tells production from staging."""

import os

from psycopg.conninfo import conninfo_to_dict

CLUSTER = os.environ["SHOP_DATABASE"]
ROWS = conninfo_to_dict(os.environ["ROWS"])

SECRET_KEY = "for a test"
INSTALLED_APPS = ["quorate.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": ROWS.pop("dbname"), "OPTIONS": ROWS}}
CACHES = {"default": {"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": CLUSTER}}
TASKS = {
    "default": {
        "BACKEND": "quorate.django.tasks.QuorateBackend",
        "QUEUES": ["default", "reports"],
        "OPTIONS": {"LOCATION": CLUSTER, "LEASE": 60, "WORKFLOWS": ["shop.deliver"]},
    }
}
CELERY_BROKER_TRANSPORT = "quorate.celery:Transport"
CELERY_BROKER_URL = CLUSTER
CELERY_BROKER_TRANSPORT_OPTIONS = {"lease": 60}
