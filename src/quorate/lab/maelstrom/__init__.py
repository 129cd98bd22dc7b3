"""Maelstrom's protocol: run our state machines as Maelstrom nodes, and test any Maelstrom node."""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.lab.maelstrom.process import serve
    from quorate.lab.maelstrom.router import Conditions
    from quorate.lab.maelstrom.session import RunOptions, run_maelstrom

__all__ = [
    "Conditions",
    "RunOptions",
    "run_maelstrom",
    "serve",
]
