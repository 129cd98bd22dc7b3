"""`manage.py quorate_tickets`: shows the tickets of a database, or adopts it."""

from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from quorate.kernel.errors import QuorateError
from quorate.services import tickets


class Command(BaseCommand):
    """Ends with an error if the database is refused."""

    help = "Show the tickets of a database, and the cluster that they belong to."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        parser.add_argument("--database", default="default", help="The alias in DATABASES.")
        parser.add_argument("--adopt", action="store_true", help="Bind it to this cluster and name. Open tickets run.")
        parser.add_argument("--run-refused", action="store_true", help="Run the tickets of other deployments here.")
        parser.add_argument("--discard", action="store_true", help="End the starts and signals that have failed.")

    def handle(self, *, database: str, adopt: bool, run_refused: bool, discard: bool, **_options: Any) -> None:
        """Print the summary."""
        source = tickets.source_named(database)
        if source is None:
            raise CommandError(
                f"DATABASES[{database!r}] has no tickets; they need PostgreSQL, Quorate in TASKS, and routers that "
                "allow the app 'quorate'"
            )
        try:
            tickets.summarize(source, self.stdout.write, adopts=adopt, runs_refused=run_refused, discards=discard)
        except QuorateError as cause:
            raise CommandError(str(cause)) from cause
