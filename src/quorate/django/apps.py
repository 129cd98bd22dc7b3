"""The entry in INSTALLED_APPS, which only the command `quorate_worker` needs."""

from django.apps import AppConfig


class QuorateConfig(AppConfig):
    """Gives the app a label other than "django"."""

    name = "quorate.django"
    label = "quorate"
