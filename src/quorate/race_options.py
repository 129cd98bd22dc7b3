"""The command line of `--find-races`, which pytest and `manage.py test` share.

pytest loads it in every project that it runs. So it stands outside of `races`, and needs only the standard library.
"""

import importlib.util
from collections.abc import Callable
from pathlib import Path


def why_no_finder() -> str:
    """Return what must be installed for these options, or ""."""
    if importlib.util.find_spec("quorate.races") is None:
        return "the race finder is not a part of quorate-sim; install quorate-db or quorate-client instead"
    if importlib.util.find_spec("apsw") is None:
        return "the race finder needs the extra `races` of quorate-client"
    return ""


def add_options(add: Callable[..., object]) -> None:
    """Declare the options with a function such as `add_argument`."""
    add("--find-races", action="store_true", help="after the suite, search its requests for races and crashes")
    add("--races-budget", metavar="SECONDS", type=float, default=300, help="time for the search (default: 300)")
    add("--races-switches", metavar="COUNT", type=int, default=1, help="interruptions in a race (default: 1)")
    add("--races-values", metavar="COUNT", type=int, default=20, help="searches of the same code (default: 20)")
    add("--races-strict", action="store_true", help="also fail for the differences that are probably harmless")
    add(
        "--races-coverage",
        metavar="PERCENT",
        type=float,
        help="fail below this coverage; 0 allows a run without requests",
    )
    add("--races-accept", action="store_true", help="search, and add the new findings to the accepted ones")
    add("--races-file", metavar="PATH", default="accepted-races.txt", help="accepted findings (default: %(default)s)")
    add("--races-jobs", metavar="COUNT", type=int, default=1, help="processes that search (default: 1)")
    add("--races-memory", metavar="DIR", default=".quorate-races", help="remembered verdicts (default: %(default)s)")
    add("--races-fresh", action="store_true", help="ignore the remembered verdicts, and search everything again")
    add("--races-redis", metavar="URL", action="append", default=[], help="a Redis database that the search may change")
    add("--races-database", metavar="NAME", action="append", default=[], help="a database that the search may copy")
    add("--races-postgresql", action="store_true", help="run a suite for SQLite on a throw-away PostgreSQL")
    add("--races-html", metavar="PATH", type=Path, help="write the findings as a page")
    add("--races-junitxml", metavar="PATH", type=Path, help="write the findings as JUnit XML")
    add("--races-github", action="store_true", help="print the findings as annotations of GitHub Actions")
