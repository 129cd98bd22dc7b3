"""The settings of a generated project."""

import os

from common import CLUSTER, HOST, IS_PREVIEW, LEASE_S, PORT, PROJECT, ROLE, database_name

ORIGINS = PROJECT["databases"]


def database(alias):
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": database_name(alias),
        "USER": ROLE,
        "HOST": HOST,
        "PORT": PORT,
        "CONN_MAX_AGE": None if PROJECT["keeps_connections"] else 0,
    }


class Router:
    def allow_migrate(self, alias, _app, **_hints):
        return ORIGINS.get(alias) != "routed"


def backend(queues, **options):
    location = f"{CLUSTER}/{'preview' if IS_PREVIEW else 'shop'}"
    options = {"LOCATION": location, "LEASE": LEASE_S, "BACKOFF": (0.1, 0.2), **options}
    has_option = not os.environ.get("PROJECT_OLD_RELEASE")  # which refuses options that it does not know
    if has_option and {"routed", "added at run time", "without a grant"} & {*ORIGINS.values()}:
        options["REQUIRE_TICKETS"] = False
    return {"BACKEND": "quorate.django.tasks.QuorateBackend", "QUEUES": queues, "OPTIONS": options}


INSTALLED_APPS = ["quorate.django"]
DATABASES = {alias: database(alias) for alias, origin in ORIGINS.items() if not origin.endswith("at run time")}
if PROJECT["has_dead_replica"]:
    DATABASES["replica"] = database("default") | {"HOST": f"{HOST}/nothing"}
DATABASE_ROUTERS = [Router()]
SCHEDULES = {"books": {"task": "django_program.close_books", "every": "2s"}} if PROJECT["has_schedule"] else {}
TASKS = {"default": backend(["default", "reports"], SCHEDULES=SCHEDULES)}
if PROJECT["has_second_backend"]:  # its workers run the tasks of the first one too
    TASKS["patient"] = backend(["default"], ATTEMPTS=4)
