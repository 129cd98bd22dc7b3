"""The project with the printed alias for reports."""

import os

from settings import DATABASES, INSTALLED_APPS, OPTIONS, SECRET_KEY, TASKS  # noqa: F401

exec(os.environ["PRINTED"], {"DATABASES": DATABASES, "create_engine": lambda *_arguments, **_options: None})
INSTALLED_APPS = [*INSTALLED_APPS, "django.contrib.contenttypes", "django.contrib.auth"]
OPTIONS["REQUIRE_TICKETS"] = True
