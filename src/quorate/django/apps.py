"""The entry in INSTALLED_APPS, for the commands and for tickets."""

import contextlib
import sys

from django.apps import AppConfig
from django.core import checks
from django.db import connections
from django.db.backends.signals import connection_created


class QuorateConfig(AppConfig):
    """Gives the app a label other than "django"."""

    name = "quorate.django"
    label = "quorate"

    def ready(self) -> None:
        """Declare the databases that can have tickets, and learn where their primaries are."""
        from quorate.api.celery_scheme import register_scheme
        from quorate.django.deployment_checks import check_databases, check_deployment
        from quorate.django.host_order import follow_primaries, limit_silence
        from quorate.django.locations import has_celery_broker, project_url
        from quorate.django.pool_checks import watch_pools
        from quorate.django.tickets.checks import check_grants, check_settings
        from quorate.django.tickets.source import declare_sources
        from quorate.django.tickets.watchers import watch_new_connection

        limit_silence()
        follow_primaries()
        watch_pools()
        connection_created.connect(watch_new_connection)
        for wrapper in connections.all(initialized_only=True):
            if wrapper.connection is not None:
                watch_new_connection(wrapper)
        # Celery loads the transport only for its first message, which is too late for that message's ticket.
        if "celery" in sys.modules or has_celery_broker():
            register_scheme()
            with contextlib.suppress(ImportError):  # it may be missing, or older than `delay_on_commit`
                from quorate.django.tickets.on_commit import replace_methods

                replace_methods()
        checks.register(check_deployment, deploy=True)
        checks.register(check_databases, checks.Tags.database, deploy=True)
        if project_url() is not None:
            declare_sources()
            checks.register(check_settings)
            checks.register(check_grants, checks.Tags.database)
