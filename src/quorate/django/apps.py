"""The entry in INSTALLED_APPS, for the commands and for tickets."""

from django.apps import AppConfig
from django.db.models.signals import post_migrate


class QuorateConfig(AppConfig):
    """Gives the app a label other than "django"."""

    name = "quorate.django"
    label = "quorate"

    def ready(self) -> None:
        """Declare the databases that can have tickets."""
        from quorate.django.locations import project_url
        from quorate.django.tickets.source import declare_sources

        if project_url() is not None:
            for source in declare_sources():
                post_migrate.connect(source.forget_probes, sender=self)
