"""The only file of the project that names Quorate."""

import os
from pathlib import Path
from urllib.parse import quote

DATA = Path(__file__).resolve().parents[1] / "data"

DATABASES = {
    "default": {
        "ENGINE": "quorate.django.postgresql",
        "NAME": os.environ.get("SHOP_DATABASE", f"quorate:///shop?directory={quote(str(DATA))}"),
    }
}
CACHES = {
    "default": {"BACKEND": "quorate.django.cache.QuorateCache"},
    "sessions": {"BACKEND": "quorate.django.cache.QuorateCache", "KEY_PREFIX": "sessions"},
}
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
SESSION_CACHE_ALIAS = "sessions"
TASKS = {"default": {"BACKEND": "quorate.django.tasks.QuorateBackend"}}

# With a real PostgreSQL, such as that of compose.yaml.
if url := os.environ.get("SHOP_POSTGRESQL"):
    from psycopg.conninfo import conninfo_to_dict

    options = conninfo_to_dict(url)
    DATABASES["default"] = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": options.pop("dbname"),
        "OPTIONS": options,
    }
    for cache in CACHES.values():
        cache["LOCATION"] = os.environ["SHOP_CLUSTER"]
    TASKS["default"]["OPTIONS"] = {"LOCATION": os.environ["SHOP_CLUSTER"]}

INSTALLED_APPS = ["quorate.django", "shop"]
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
SECRET_KEY = os.environ.get("SHOP_SECRET_KEY", "only for this example")
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["console"], "level": "INFO"},
}
