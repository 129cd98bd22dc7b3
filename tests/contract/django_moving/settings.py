import os
import sys

URL = os.environ["PROBE_DATABASE"]
DATABASES = {"default": {"ENGINE": os.environ.get("PROBE_ENGINE", "quorate.django.postgresql"), "NAME": URL}}
DATABASES["default"]["TIME_ZONE"] = os.environ.get("DATABASE_ZONE")
INSTALLED_APPS = ["quorate.django", "django.contrib.contenttypes", "django.contrib.auth", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
TIME_ZONE, USE_TZ = "Europe/Berlin", "LOCAL_TIMES" not in os.environ
if "check" in sys.argv:
    INSTALLED_APPS += ["django.contrib.postgres", "refused"]
