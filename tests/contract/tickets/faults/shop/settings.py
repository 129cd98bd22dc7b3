"""The settings of `django_shop`."""

from common import CLUSTER, HOST, LEASE_S, PORT

LOGIN = {"NAME": "shop", "USER": "shop", "HOST": HOST, "PORT": PORT}
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": None, **LOGIN}}
INSTALLED_APPS = ["quorate.django"]
OPTIONS = {"LEASE": LEASE_S, "ATTEMPTS": None, "BACKOFF": (0.2, 1), "WORKFLOWS": ["django_shop.deliver"]}
TASKS = {
    "default": {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {"LOCATION": f"{CLUSTER}/shop", **OPTIONS}}
}
