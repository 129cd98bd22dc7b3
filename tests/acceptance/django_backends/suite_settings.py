"""The settings of Django's tests."""

import os

DIRECTORY = os.environ["SUITE_DIRECTORY"]


def database(name):
    options = {"vendor": vendor} if (vendor := os.environ["SUITE_VENDOR"]) else {}
    return {
        "ENGINE": os.environ["SUITE_ENGINE"],
        "NAME": f"quorate:///{name}?directory={DIRECTORY}/data",
        "OPTIONS": options,
    }


DATABASES = {"default": database("first"), "other": database("second")}
CACHES = {"default": {"BACKEND": "quorate.django.cache.QuorateCache"}}
TEST_RUNNER = "suite_runner.Runner"
SECRET_KEY = "tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
USE_TZ = False
