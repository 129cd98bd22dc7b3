"""Maelstrom's protocol: run our state machines as Maelstrom nodes, and test any Maelstrom node.

A workload passes under this condition:

- echo, unique-ids: every answer repeats the request; no id is returned twice
- lin-kv: each key is linearizable
- txn-list-append, txn-rw-register: the history does not refute `--level`
- broadcast, g-set: every final read has all acknowledged elements, and none that were not sent
- g-counter, pn-counter: every final read is within the possible range
- kafka: no offset has two messages, none is lost, and no poll goes back or skips

Our own nodes have these limits:

- Without `--data`, a killed node must not restart, because its votes are lost.
- There are no snapshots, so the whole log stays in memory.
- Keep `--election-timeout-ms` and `--heartbeat-ms` well above the latency.
"""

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
