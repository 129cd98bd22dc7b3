"""Recognises the format of a file, and the model that fits the operations of a history."""

import re
from typing import Final

from quorate.check import MODELS, History
from quorate.kernel import errors

# Models with their functions. The first one that has all functions of a history is chosen.
_FUNCTIONS: Final = {
    **{name: MODELS[name]().functions for name in ("register", "cas-register", "kv", "set", "mutex", "stack")},
    "fifo-queue": ("enqueue", "dequeue"),
    "total-queue": ("enqueue", "dequeue", "drain"),
    "bank": ("transfer", "read"),
    "unique-ids": ("generate",),
    "echo": ("echo",),
}
# Models that differ from those above by the type of what is read.
_READ_TYPES: Final = (
    ("set-full", {"add", "read"}, list),
    ("append-register", {"append", "read"}, list),
    ("counter", {"add", "read"}, int),
    ("put-get-append", {"put", "get", "append"}, str),
    ("put-get-append", {"get", "append"}, str),
)


def detect_format(head: bytes) -> str | None:
    """Return the format of a file that begins with these bytes; None if they do not show it."""
    if re.match(rb'[\s\[]*\{\s*"', head):
        return "jsonl"
    if re.search(rb"jepsen\.util\s+-\s+\d+\s+:invoke", head):
        return "etcd-log"
    if re.search(rb":error \[?:(key-does-not-exist|precondition-failed)", head):
        return "maelstrom"
    return "edn" if re.search(rb":type[\s,]+:", head) else None


def detect_model(history: History) -> str:
    """Return the name of the model that fits a history. Complexity: O(size of the history).

    Raises:
        UsageError: no model has all its functions.
    """
    functions = {o.f for o in history}
    if "poll" in functions:
        return "kafka"
    if "report" in functions:
        return "fresh-reports"
    if functions <= {"txn", "init"}:
        lists = (o.value for o in history if isinstance(o.value, list))
        steps = {str(step[0]) for value in lists for step in value if isinstance(step, list) and step}
        if "init" in functions or steps & {"rp", "insert", "delete"}:
            return "closed-predicate"
        return "list-append" if "append" in steps else "rw-register" if steps <= {"r", "w"} else "multi-register"
    read = {type(o.result) for o in history if o.outcome == "ok" and o.f in {"read", "get"}}
    for name, wanted, kind in _READ_TYPES:
        if functions == wanted and (read == {kind} or (kind is list and list in read)):
            return name
    for name, known in _FUNCTIONS.items():
        if functions.issubset(known):
            return name
    raise errors.UsageError(f"no model has the functions {', '.join(sorted(functions))}; choose one with --model")
