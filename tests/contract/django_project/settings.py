import os

DATABASES = {
    "default": {
        "ENGINE": "quorate.django.db",
        "NAME": os.environ["PROBE_DATABASE"],
        # What projects on SQLite often have.
        "OPTIONS": {"timeout": 120, "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL;"},
    },
    "foreign": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
CACHE = {"BACKEND": "quorate.django.cache.QuorateCache"}
CACHES = {
    "default": CACHE,
    "prefixed": {**CACHE, "KEY_PREFIX": ":1"},
    "located": {**CACHE, "LOCATION": os.environ["PROBE_DATABASE"]},
}
BACKEND = {"BACKEND": "quorate.django.tasks.QuorateBackend"}
TASKS = {
    "default": {**BACKEND, "QUEUES": ["default", "idle"], "OPTIONS": {"CONCURRENCY": 1, "LEASE": 60}},
    "hasty": {**BACKEND, "QUEUES": ["hasty"], "OPTIONS": {"LEASE": 2}},
    "patient": {**BACKEND, "QUEUES": ["patient"], "OPTIONS": {"ATTEMPTS": 3, "BACKOFF": ("1ms", "1ms")}},
}
INSTALLED_APPS = ["quorate.django", "probe"]
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
ROOT_URLCONF = "probe.urls"
ALLOWED_HOSTS = ["127.0.0.1"]
STATIC_URL = "static/"
SECRET_KEY = "tests"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
