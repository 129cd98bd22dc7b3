"""`race` and frontrun on one PostgreSQL: the bugs that they find, their false alarms, and their speed."""

import asyncio
import contextlib
import json
import sys
from asyncio.subprocess import PIPE
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import psycopg

from benchmarks.tasks import start_postgres

_DATABASE = "test_races"


class _Search(NamedTuple):
    verdict: str
    order_count: int
    span_s: float

    def __str__(self) -> str:
        return f"{self.verdict} ({self.order_count})"


async def _measure(finder: str, python: list[Path | str], database: dict[str, object]) -> dict[str, str]:
    """Return the column of a finder, by the titles of the rows."""
    # -P keeps the other benchmarks, such as dns.py, from hiding installed packages.
    command = (*python, "-P", Path(__file__).with_name("race_project.py"), json.dumps([finder, database]))
    process = await asyncio.create_subprocess_exec(*command, stdout=PIPE)
    output, _ = await process.communicate()
    if process.returncode:
        raise RuntimeError(f"the project has failed with {finder}")
    pairs = {name: (_Search(*racy), _Search(*fixed)) for name, (racy, fixed) in json.loads(output).items()}
    searches = [one for pair in pairs.values() for one in pair]
    found = [racy for racy, _ in pairs.values() if racy.verdict == "refuted"]
    alarms = [fixed for _, fixed in pairs.values() if fixed.verdict == "refuted"]
    return {
        **{name: f"{racy}, {fixed}" for name, (racy, fixed) in pairs.items()},
        "bugs found": f"{len(found)} of {len(pairs)}",
        "false alarms": f"{len(alarms)} of {len(pairs)}",
        "orders per s": f"{sum(one.order_count for one in searches) / sum(one.span_s for one in searches):.1f}",
        "s for all racy versions": f"{sum(racy.span_s for racy, _ in pairs.values()):.1f}",
        "s for all fixed versions": f"{sum(fixed.span_s for _, fixed in pairs.values()):.1f}",
    }


async def compare_races(peers: Path | None, show: Callable[[str], None]) -> None:
    """Show the verdicts and orders for the racy and the fixed version of each program, then the totals."""
    finders: dict[str, list[Path | str]] = {"Quorate": [sys.executable]}
    if peers is not None:
        finders["frontrun"] = [peers, "-m", "frontrun.cli", peers]
    async with contextlib.AsyncExitStack() as stack:
        _, database = await start_postgres(stack, 1)
        with psycopg.connect("postgresql://{USER}@{HOST}:{PORT}/{NAME}".format_map(database), autocommit=True) as admin:
            admin.execute(f"CREATE DATABASE {_DATABASE}")
        database["NAME"] = _DATABASE
        columns = [await _measure(name, python, database) for name, python in finders.items()]
    show(f"| | {' | '.join(finders)} |\n|---|{'--:|' * len(finders)}")
    for title in columns[0]:
        show(f"| {title} | {' | '.join(column[title] for column in columns)} |")
