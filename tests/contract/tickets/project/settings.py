"""A project with two databases in PostgreSQL, or with one that has moved into Quorate."""

import os

from psycopg.conninfo import conninfo_to_dict


def database(url):
    if url.startswith("quorate:"):
        return {"ENGINE": "quorate.django.postgresql", "NAME": url}
    options = conninfo_to_dict(url)
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": options.pop("dbname"),
        "OPTIONS": options,
        "CONN_MAX_AGE": 60,
        "TEST": {"TEMPLATE": "template0"},  # the other one has the clock of the simulator
    }


SECRET_KEY = "for a test"
INSTALLED_APPS = ["quorate.django"]
DATABASES = dict(zip(["default", "other"], map(database, os.environ["ROWS"].split()), strict=False))
OPTIONS = {"LOCATION": os.environ["SHOP_DATABASE"], "LEASE": int(os.environ.get("LEASE", "60"))}
TASKS = {"default": {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": OPTIONS}}
OPTIONS["WORKFLOWS"] = os.environ.get("WORKFLOWS", "").split()
