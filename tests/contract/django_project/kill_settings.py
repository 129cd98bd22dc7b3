from settings import *  # noqa: F403

OPTIONS = {"LEASE": 3, "ATTEMPTS": None, "BACKOFF": (0.05, 0.5), "CONCURRENCY": 2, "WORKFLOWS": ["probe.kills.order"]}
TASKS = {"default": {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": OPTIONS}}
DATABASES["default"]["CONN_MAX_AGE"] = None  # noqa: F405
