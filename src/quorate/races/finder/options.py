"""Checks the options that `quorate.race_options` declares."""

from pathlib import Path
from typing import Any, Final, NamedTuple

from quorate.kernel.errors import UsageError

_WHOLE_PERCENT: Final = 100
_OF_DATABASE: Final = ("races_postgresql", "races_database", "reuse_db", "create_db", "nomigrations", "keepdb")


class Options(NamedTuple):
    """The checked options of a search."""

    budget_s: float
    switch_count_max: int
    witness_count_max: int
    redis: list[str]
    # The databases of SQLAlchemy that are for tests, although their names do not say so.
    databases: list[str]
    accepts: bool
    accepted_file: Path
    html_file: Path | None
    junit_file: Path | None
    is_verbose: bool
    is_strict: bool
    # None if the option is not given.
    coverage_percent_min: float | None
    process_count: int
    memory_folder: Path
    is_fresh: bool
    annotates: bool
    # The options of other plugins that decide what the database of the search has.
    of_database: dict[str, object]

    @classmethod
    def of(cls, given: Any, root: Path, *, is_verbose: bool) -> "Options":
        """Read a namespace. `root` is the folder of the accepted findings and the memory. Raise UsageError."""
        if not given.races_budget >= 0:
            raise UsageError(f"--races-budget must be 0 or more seconds, got {given.races_budget}")
        if given.races_switches < 1:
            raise UsageError(f"--races-switches must be at least 1, got {given.races_switches}")
        if given.races_values < 1:
            raise UsageError(f"--races-values must be at least 1, got {given.races_values}")
        if given.races_coverage is not None and not 0 <= given.races_coverage <= _WHOLE_PERCENT:
            raise UsageError(f"--races-coverage must be between 0 and 100 percent, got {given.races_coverage:g}")
        if given.races_jobs < 1:
            raise UsageError(f"--races-jobs must be at least 1, got {given.races_jobs}")
        if given.races_jobs > 1 and given.races_redis:
            raise UsageError("--races-jobs must be 1 with --races-redis, because the processes would share its keys")
        return cls(
            given.races_budget,
            given.races_switches,
            given.races_values,
            given.races_redis,
            given.races_database,
            given.races_accept,
            root / given.races_file,
            _output_file("--races-html", given.races_html),
            _output_file("--races-junitxml", given.races_junitxml),
            is_verbose,
            given.races_strict,
            given.races_coverage,
            given.races_jobs,
            root / given.races_memory,
            given.races_fresh,
            given.races_github,
            {name: getattr(given, name, None) for name in _OF_DATABASE},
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
