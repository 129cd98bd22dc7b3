"""The journey adds DATABASES and CELERY_BROKER_URL, as its cluster prints them."""

SECRET_KEY = "for a test"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "shop.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["quorate.django", "shop"]
CELERY_BROKER_TRANSPORT = "quorate.celery:Transport"
CELERY_BROKER_TRANSPORT_OPTIONS = {"lease": 6}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"errors": {"class": "logging.StreamHandler", "level": "ERROR"}},
    "loggers": {"django.request": {"handlers": ["errors"], "propagate": False}},
}
