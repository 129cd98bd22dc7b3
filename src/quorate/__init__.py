"""Quorate: a replicated store that speaks Redis, with a deterministic simulator and history checkers.

Example:
    >>> import quorate.sync
    >>> with quorate.sync.open(":memory:") as db:
    ...     version = db.put("greeting", "hello")
    ...     db.get("greeting")
    b'hello'
"""

import sys
from typing import TYPE_CHECKING, Any

if sys.flags.optimize:  # assertions check invariants in production too
    raise ImportError("quorate needs assertions: do not run it with python -O or PYTHONOPTIMIZE")

if TYPE_CHECKING:
    from quorate.api import App, connect, join, restore_backup, save_backup
    from quorate.api import open_ as open  # noqa: A004  (quorate.open is named after the builtin)
    from quorate.client import transactional
    from quorate.sim import simulate

__version__ = "0.2.0"

__all__ = [
    "App",
    "__version__",
    "connect",
    "join",
    "open",
    "restore_backup",
    "save_backup",
    "simulate",
    "transactional",
]

_NAMES = {"open": "open_"} | {name: name for name in ("App", "connect", "join", "restore_backup", "save_backup")}


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


def __getattr__(name: str) -> Any:
    # Imported on first use, so that `from quorate.crdt import …` does not load a server.
    if name == "simulate":
        from quorate import sim

        return sim.simulate
    if name == "transactional":
        from quorate import client

        return client.transactional
    if name in _NAMES:
        from quorate import api

        return getattr(api, _NAMES[name])
    raise AttributeError(f"module 'quorate' has no attribute {name!r}")
