"""A site as the manuals of django-tenants and Sentry set it up. The test adds what our manual says."""

import os

import sentry_sdk

sentry_sdk.init(os.environ["SENTRY_DSN"])
sentry_sdk.set_tag("site", "shop")

SECRET_KEY = "for a test"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "shop.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SHARED_APPS = ["django_tenants", "customers", "django.contrib.contenttypes"]
TENANT_APPS = ["shop", *os.environ["MORE_TENANT_APPS"].split()]
INSTALLED_APPS = [*SHARED_APPS, "shop"]
TENANT_MODEL = "customers.Customer"
TENANT_DOMAIN_MODEL = "customers.Domain"
MIDDLEWARE = ["django_tenants.middleware.main.TenantMainMiddleware"]
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
LOGIN = {"ENGINE": "django_tenants.postgresql_backend", "NAME": "shop", "USER": "shop", "CONN_MAX_AGE": 60}
PRIMARY, STANDBY = os.environ["SERVERS"].split()
DATABASES = {
    "default": LOGIN
    | {"HOST": f"{PRIMARY},{STANDBY}", "OPTIONS": {"target_session_attrs": "read-write"}, "ATOMIC_REQUESTS": True},
    "replica": LOGIN | {"HOST": STANDBY},
}
