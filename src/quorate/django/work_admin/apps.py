"""The entry in INSTALLED_APPS."""

from django.apps import AppConfig


class WorkAdminConfig(AppConfig):
    """Names the section of the admin, and the permissions."""

    name = "quorate.django.work_admin"
    label = "quorate_work"
    verbose_name = "Background work"
    default_auto_field = "django.db.models.BigAutoField"
