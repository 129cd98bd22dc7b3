"""Keeps errors apart from verdicts, for the commands whose exit status is one.

Python, typer and rich all exit with 1 after an exception or a broken pipe. For these commands, 1 means "invalid".
"""

import os
import sys
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple, TextIO

import typer

from quorate.cli.output import visible

TRACEBACK_VARIABLE: Final = "QUORATE_TRACEBACK"


class Statuses(NamedTuple):
    """How one command reports errors."""

    error: int = 3
    # For a wrong command line, and `UsageError`. The usual 2 does not do where it means "unknown".
    usage: int = 2
    # Classes in `kernel.errors` that are an answer: findings of the command (1), and "may have happened" (2).
    kept: tuple[str, ...] = ()


_CHECKER: Final = Statuses(usage=3)
_CHANGE: Final = Statuses(kept=("IndefiniteError",))
COMMANDS: Final = {
    "lab check": _CHECKER,
    "lab explore": _CHECKER,
    "prove": _CHECKER,
    "demo": _CHECKER,
    "lab trust check": _CHECKER,
    "lab trial": _CHECKER,
    "lab league": _CHECKER,
    "lab maelstrom-run": _CHECKER,
    "lab sim": Statuses(error=4),  # 3: a coverage mark was missed
    "lab museum run": Statuses(),
    "lab museum measure": Statuses(),
    "cluster health": Statuses(),
    "cluster test-alert": Statuses(),
    "status": Statuses(),
    "postgresql status": Statuses(),
    "cluster doctor": Statuses(kept=("Corrupt", "ForeignData")),
    "cluster keyspaces check": Statuses(kept=("ConfigError",)),
    "security audit verify": Statuses(kept=("Refused",)),
    "security trail verify": Statuses(kept=("Corrupt",)),
    "backup search": Statuses(),
    "backup verify": Statuses(kept=("Corrupt",)),
    "backup test": Statuses(),
    "cluster move keys": Statuses(),
    "import": Statuses(),
    "export": Statuses(),
    "mesh release start": _CHANGE,
    "mesh release run": _CHANGE,
    "cluster repair": _CHANGE,
    "cluster snapshot join": _CHANGE,
    "backup merge": _CHANGE,
}


def statuses_of(arguments: Sequence[str]) -> Statuses | None:
    """Return the statuses of the command in a command line; None if its exit status is not a verdict."""
    words = [word for word in arguments if not word.startswith("-")]
    return next(filter(None, (COMMANDS.get(" ".join(words[:count])) for count in (1, 2, 3))), None)


@contextmanager
def judging(statuses: Statuses) -> Iterator[None]:
    """Run a command, which gives its verdict with `typer.Exit` or by returning. Any other end is an error."""
    try:
        try:
            yield
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except typer.Exit, KeyboardInterrupt:
        raise
    except typer.TyperException as cause:
        cause.exit_code = statuses.usage
        raise
    except BaseException as cause:
        # The frames may hold the memory that has run out.
        traceback.clear_frames(cause.__traceback__)
        from quorate.kernel import errors

        if isinstance(cause, errors.QuorateError):
            if any(kind.__name__ in statuses.kept for kind in type(cause).__mro__):
                cause.exit_status = 2 if isinstance(cause, errors.IndefiniteError) else 1
            else:
                cause.exit_status = statuses.usage if isinstance(cause, errors.UsageError) else statuses.error
            raise
        if isinstance(cause, SystemExit) and isinstance(cause.code, int) and cause.code > 128:
            raise  # a signal
        details = "".join(traceback.format_exception(cause)) if os.environ.get(TRACEBACK_VARIABLE) else ""
        write_last(sys.stdout, "")
        write_last(sys.stderr, visible(f"{details}error: no verdict: {_describe(cause)}\n"))
        raise typer.Exit(statuses.error) from cause


def write_last(stream: TextIO | None, text: str) -> None:
    """Write the last output. Discard it if the stream is broken, so that Python does not change the exit status."""
    if stream is None:
        return
    try:
        stream.write(text)
        stream.flush()
    except OSError:
        with suppress(OSError):
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _describe(cause: BaseException) -> str:
    from concurrent.futures import BrokenExecutor

    while isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    # rich turns a broken pipe into SystemExit.
    if isinstance(cause, SystemExit) and isinstance(cause.__context__, BrokenPipeError):
        cause = cause.__context__
    text = " ".join(str(cause).split())
    if isinstance(cause, MemoryError):
        return "out of memory"
    if isinstance(cause, BrokenExecutor):
        return "a worker process ended unexpectedly; it may have run out of memory"
    if isinstance(cause, OSError):
        return text or type(cause).__name__
    frames = traceback.extract_tb(cause.__traceback__, limit=-1)
    place = "".join(f" at {Path(frame.filename).name}:{frame.lineno}" for frame in frames)
    return f"unexpected {type(cause).__name__}{place}: {text:.300}; set {TRACEBACK_VARIABLE}=1 to see the traceback"
