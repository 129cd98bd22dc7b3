import multiprocessing
import os
from urllib.parse import parse_qsl, urlsplit

import django

if django.VERSION < (6, 0):  # its parallel tests do not know Python's default, forkserver
    multiprocessing.set_start_method("fork", force=True)

URL = os.environ["PROBE_DATABASE"]
ENGINE = "quorate.django.postgresql"
DATABASES = {
    "default": {
        "ENGINE": ENGINE,
        "NAME": URL,
        "OPTIONS": {"timeout": 120},
    },
    "mirror": {
        "ENGINE": ENGINE,
        "NAME": URL + ("&" if "?" in URL else "?") + "isolation=repeatable_read",
        "TEST": {"MIRROR": "default"},
    },
    "foreign": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
# Tests, caches and tasks must find the cluster although NAME is not a URL.
PARTS = urlsplit(URL)
DATABASES["default"] |= {"HOST": PARTS.netloc.rpartition("@")[2], "NAME": PARTS.path[1:]}
DATABASES["default"] |= {"USER": PARTS.username or "", "PASSWORD": PARTS.password or ""}
DATABASES["default"]["OPTIONS"] |= parse_qsl(PARTS.query)
CACHE = {"BACKEND": "quorate.django.cache.QuorateCache"}
CACHES = {
    "default": CACHE,
    "prefixed": {**CACHE, "KEY_PREFIX": ":1"},
    "located": {**CACHE, "LOCATION": URL},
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
MEDIA_URL = "/media/"
STORAGE = {"BACKEND": "quorate.django.storage.QuorateStorage"}
STORAGES = {"default": STORAGE, "bills": {**STORAGE, "OPTIONS": {"private": True}}}
