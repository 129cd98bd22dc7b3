"""The options of the command line, which pytest and `manage.py test` share."""

from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from quorate.kernel.errors import UsageError


def add_options(add: Callable[..., object]) -> None:
    """Declare the options with a function such as `add_argument`."""
    add("--find-races", action="store_true", help="after the suite, search its requests for races and crashes")
    add("--races-budget", metavar="SECONDS", type=float, default=300, help="time for the search (default: 300)")
    add("--races-switches", metavar="COUNT", type=int, default=1, help="interruptions in a race (default: 1)")
    add("--races-accept", action="store_true", help="search, and add the new findings to the accepted ones")
    add("--races-file", metavar="PATH", default="accepted-races.txt", help="accepted findings (default: %(default)s)")
    add("--races-redis", metavar="URL", action="append", default=[], help="a Redis database that the search may change")
    add("--races-postgresql", action="store_true", help="run a suite for SQLite on a throw-away PostgreSQL")
    add("--races-html", metavar="PATH", type=Path, help="write the findings as a page")
    add("--races-junitxml", metavar="PATH", type=Path, help="write the findings as JUnit XML")


class Options(NamedTuple):
    """The checked options of a search."""

    budget_s: float
    switch_count_max: int
    redis: list[str]
    accepts: bool
    accepted_file: Path
    html_file: Path | None
    junit_file: Path | None
    is_verbose: bool

    @classmethod
    def of(cls, given: Any, root: Path, *, is_verbose: bool) -> "Options":
        """Read a namespace. `root` is the folder of the accepted findings. Raise UsageError."""
        if not given.races_budget >= 0:
            raise UsageError(f"--races-budget must be 0 or more seconds, got {given.races_budget}")
        if given.races_switches < 1:
            raise UsageError(f"--races-switches must be at least 1, got {given.races_switches}")
        return cls(
            given.races_budget,
            given.races_switches,
            given.races_redis,
            given.races_accept,
            root / given.races_file,
            _output_file("--races-html", given.races_html),
            _output_file("--races-junitxml", given.races_junitxml),
            is_verbose,
        )


def _output_file(option: str, path: Path | None) -> Path | None:
    """A test may change the working directory, and an error should come before the suite has run."""
    if path is None:
        return None
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"")
    except OSError as cause:
        raise UsageError(f"{option} must be a file that can be written, got {path}: {cause.strerror}") from None
    return path.absolute()
