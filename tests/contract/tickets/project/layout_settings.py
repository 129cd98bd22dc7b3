"""The project with two databases, a third that a router keeps us out of, a replica that is down, and hooks."""

from settings import *  # noqa: F403
from settings import DATABASES, OPTIONS, TASKS


class Router:
    def allow_migrate(self, alias, _app, **_hints):
        return alias != "routed"


DATABASES["routed"] = dict(DATABASES["other"])
DATABASES["replica"] = {"ENGINE": "django.db.backends.postgresql", "NAME": "down", "HOST": "/nowhere"}
DATABASES["replica"]["TEST"] = {"MIRROR": "default"}
DATABASE_ROUTERS = [Router()]
OPTIONS.update(CAPTURE_CONTEXT="option_cases.capture", RESTORE_CONTEXT="option_cases.restore")
TASKS["patient"] = TASKS["default"] | {"OPTIONS": OPTIONS | {"ATTEMPTS": 3, "BACKOFF": (0.01, 0.01)}}
TASKS["lenient"] = TASKS["default"] | {"OPTIONS": OPTIONS | {"REQUIRE_TICKETS": False}}
