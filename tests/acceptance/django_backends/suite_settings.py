"""The settings of Django's tests. With SUITE_ENGINE=sqlite3 they run on files, for comparison."""

import os

DIRECTORY = os.environ["SUITE_DIRECTORY"]


def database(name):
    if os.environ.get("SUITE_ENGINE") == "sqlite3":
        return {"ENGINE": "django.db.backends.sqlite3", "TEST": {"NAME": f"{DIRECTORY}/{name}"}}
    return {"ENGINE": "quorate.django.db", "NAME": f"quorate:///{name}?directory={DIRECTORY}/data"}


DATABASES = {"default": database("first"), "other": database("second")}
TEST_RUNNER = "suite_runner.Runner"
SECRET_KEY = "tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
