"""Early checks of arguments."""

from pathlib import Path
from typing import Annotated

import typer

AbandonIfBusy = Annotated[
    bool, typer.Option("--abandon-if-busy", help="Keep the primary of PostgreSQL if a session would have to be ended.")
]
WaitForWork = Annotated[
    float, typer.Option(help="Seconds that long transactions get before a switchover begins.", min=0, max=86_400)
]
AllowSlotLoss = Annotated[
    bool, typer.Option("--allow-slot-loss", help="Continue even if that loses a replication slot of PostgreSQL.")
]


def check_paths(*paths: Path | None) -> None:
    """Raise UsageError if an output file cannot be written, so that no long run is wasted."""
    from quorate.kernel.errors import UsageError

    for path in paths:
        if path is not None and (path.is_dir() or not path.absolute().parent.is_dir()):
            raise UsageError(f"cannot write to {path}: parent directory missing, or path is a directory")


def parse_numbers(option: str, text: str) -> tuple[int, ...]:
    """Return the whole numbers in the value of an option, separated by commas; raise UsageError if it has others."""
    from quorate.kernel.errors import UsageError

    try:
        return tuple([int(number) for number in text.split(",")])
    except ValueError as cause:
        raise UsageError(f"{option}: expected whole numbers separated by commas, got {text!r}") from cause
