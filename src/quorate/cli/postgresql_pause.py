"""`quorate postgresql pause` and `resume`."""

from typing import Annotated, Final

import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.output import echo
from quorate.kernel import parse_span
from quorate.kernel.errors import UsageError

_FOR: Final = "End the pause by itself after this time, such as 2h. Default: only `resume` ends it."


@for_admin
def pause(access: Access, duration: Annotated[str, typer.Option("--for", help=_FOR)] = "") -> None:
    """Keep PostgreSQL serving, but promote, restart and repair nothing."""
    duration_s = int(parse_span(duration, "--for")) if duration else 0
    if duration and duration_s < 1:
        raise UsageError(f"--for must be at least 1 s, got {duration!r}")
    access.ask(b"POSTGRESQL", b"PAUSE", b"%d" % duration_s)
    end = f"for {duration}" if duration else "until `quorate postgresql resume`"
    echo(f"paused {end}; meanwhile no server that fails or stops is replaced or started")


@for_admin
def resume(access: Access) -> None:
    """End a pause. The nodes then start their servers again, and elect a primary if there is none."""
    access.ask(b"POSTGRESQL", b"RESUME")
    echo("PostgreSQL is not paused")
