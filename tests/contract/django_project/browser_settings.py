from worker_settings import *  # noqa: F403

DEBUG = True
INSTALLED_APPS = [*INSTALLED_APPS, "django.contrib.staticfiles"]  # noqa: F405
ROOT_URLCONF = "probe.admin_site"
TASKS["default"]["OPTIONS"]["SCHEDULES"] = {"yearly": {"task": "probe.tasks.echo", "every": "0 8 1 2 *"}}  # noqa: F405
