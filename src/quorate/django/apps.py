"""The entry in INSTALLED_APPS, for the commands and for tickets."""

from django.apps import AppConfig
from django.core import checks


class QuorateConfig(AppConfig):
    """Gives the app a label other than "django"."""

    name = "quorate.django"
    label = "quorate"

    def ready(self) -> None:
        """Declare the databases that can have tickets, and learn where their primaries are."""
        from quorate.django.host_order import follow_primaries
        from quorate.django.locations import project_url
        from quorate.django.tickets.checks import check_grants, check_settings
        from quorate.django.tickets.source import declare_sources

        follow_primaries()
        if project_url() is not None:
            declare_sources()
            checks.register(check_settings)
            checks.register(check_grants, checks.Tags.database)
