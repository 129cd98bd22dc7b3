"""Histories, models, checkers and a state-space explorer. Pure functions: no files, no network, no clock.

For session guarantees:

- Each key is a store of its own, because most systems promise no more. `--across-keys` uses Terry's definition; it
  cannot check writes-follow-reads without monotonic writes.
- Use `--by-time` only if your system orders versions by real time.
- `pram` lets each process have its own order of writes, and `session-pram` does not. Neither implies the other.
"""

from quorate.check import explore, formats, models, txn, weak, workloads
from quorate.check.finding import BUDGET_DEFAULT, Finding, Verdict
from quorate.check.generate import Recipe, generate
from quorate.check.history import (
    NEVER,
    BadHistory,
    Event,
    History,
    Operation,
    format_event,
    freeze,
    parse_event,
    show,
    thaw,
)
from quorate.check.linear import Stream, brute_force, check, check_stream
from quorate.check.models import MODELS, Model, ModelError, model_named
from quorate.check.summary import BUDGET_ALL, refutes

if not __debug__:  # a verdict would hold without having been checked
    raise ImportError("quorate.check needs assertions: do not run it with python -O or PYTHONOPTIMIZE")

__all__ = [
    "BUDGET_ALL",
    "BUDGET_DEFAULT",
    "MODELS",
    "NEVER",
    "BadHistory",
    "Event",
    "Finding",
    "History",
    "Model",
    "ModelError",
    "Operation",
    "Recipe",
    "Stream",
    "Verdict",
    "brute_force",
    "check",
    "check_stream",
    "explore",
    "format_event",
    "formats",
    "freeze",
    "generate",
    "model_named",
    "models",
    "parse_event",
    "refutes",
    "show",
    "thaw",
    "txn",
    "weak",
    "workloads",
]
