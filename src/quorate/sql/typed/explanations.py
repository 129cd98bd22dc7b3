"""The options of EXPLAIN. Its plan is that of SQLite, which has no costs, and no figures for single steps."""

from collections.abc import Callable
from typing import Final

from quorate.sql.dbapi.results import Outcome
from quorate.sqlbase.syntax.reader import Reader, unsupported

_ANALYZE: Final = ("analyze", "analyse")
# They ask for more or less detail of the plan, which has only one form.
_WITHOUT_EFFECT: Final = ("verbose", "costs", "timing", "summary")


def wants_analysis(reader: Reader) -> bool:
    """Read the options after EXPLAIN, and return whether the statement has to run."""
    if reader.word == "(" and reader.peek() not in ("select", "with", "values", "("):
        options = dict(reader.enclosed(lambda: _option(reader)))
        return any(map(options.get, _ANALYZE))
    is_analyzed = bool(reader.take(*_ANALYZE))
    reader.take("verbose")
    return is_analyzed


def _option(reader: Reader) -> tuple[str, bool]:
    name = reader.name()
    if name == "format":
        if not reader.take("text"):
            raise unsupported(f"EXPLAIN with FORMAT {reader.word.upper()}", "use TEXT")
        return name, True
    is_on = reader.take("true", "on", "1", "false", "off", "0") not in ("false", "off", "0")
    if is_on and name not in (*_ANALYZE, *_WITHOUT_EFFECT):
        raise unsupported(f"EXPLAIN with {name.upper()}", "leave it out")
    return name, is_on


def with_analysis(plan: Outcome, run: Callable[[], Outcome], now_ns: Callable[[], int]) -> Outcome:
    """Run a statement, and add to its plan the number of its rows and the time until the last one."""
    lines = list(plan.rows)
    start_ns = now_ns()
    outcome = run()
    row_count = max(sum(1 for _ in outcome.rows), outcome.changed_count)
    lines += [(f"Rows: {row_count}",), (f"Execution Time: {(now_ns() - start_ns) / 1e6:.3f} ms",)]
    return Outcome(lines, plan.columns)
