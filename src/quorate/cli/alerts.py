"""`quorate cluster test-alert`."""

from typing import Final

import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.output import echo
from quorate.kernel.errors import OperationError

_TIMEOUT_S: Final = 30.0


@for_admin
def send_test(access: Access) -> None:
    """Make each given node send a test message to its webhook, and a heartbeat (exit status 1: one has failed)."""
    has_failed = False
    for address in access.at.split(","):
        try:
            echo(f"{address}: {access._replace(at=address).ask(b'TESTALERT', timeout=_TIMEOUT_S).decode()}")
        except OperationError as cause:
            echo(f"{address}: {cause}", err=True)
            has_failed = True
    raise typer.Exit(1 if has_failed else 0)
