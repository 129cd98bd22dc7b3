"""The settings of Django's tests."""

import os

DIRECTORY = os.environ["SUITE_DIRECTORY"]


def database(name):
    return {"ENGINE": "quorate.django.postgresql", "NAME": f"quorate:///{name}?directory={DIRECTORY}/data"}


DATABASES = {"default": database("first"), "other": database("second")}
CACHES = {"default": {"BACKEND": "quorate.django.cache.QuorateCache"}}
TEST_RUNNER = "suite_runner.Runner"
SECRET_KEY = "tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
