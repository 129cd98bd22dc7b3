"""Keyspace commands in the Raft state machine, which refuses them because it has no siblings and no named keyspaces.

A node with keyspaces handles these commands before they reach the state machine; see `node/store/leaderless`.
"""

from typing import Final

from quorate.base.common.reply import CommandError, Reply
from quorate.node.store.command import Where, command
from quorate.node.store.commands.arguments import ONE
from quorate.node.store.state.space import Space

_NO_SIBLINGS: Final = "only keys in leaderless keyspaces have siblings; this key is in a Raft keyspace"
_NO_KEYSPACES: Final = "this command needs [keyspaces] in the configuration, and this node has none"
_NO_AUDIT: Final = "this command needs audit = true in the configuration"


@command(
    "Returns the token and the concurrent values of a string in a leaderless keyspace: QUORATE.SIBLINGS key",
    2,
    "readonly fast",
    ONE,
    reason=_NO_SIBLINGS,
    works_in=Where.LEADERLESS,
)
@command(
    "Replaces the values covered by a token with one value, or deletes them: QUORATE.RESOLVE key token [value]",
    -3,
    "write fast",
    ONE,
    reason=_NO_SIBLINGS,
    works_in=Where.LEADERLESS,
)
@command(
    "Runs a write command with options: QUORATE.DO [KEYSPACE name] [LEVEL word] … command [arg ...]",
    -2,
    "write movablekeys",
    reason=_NO_KEYSPACES,
)
@command(
    "Runs a read command with options: QUORATE.ASK [KEYSPACE name] [LEVEL word] … command [arg ...]",
    -2,
    "readonly movablekeys",
    reason=_NO_KEYSPACES,
)
@command("Runs a request of the Python client: QUORATE.RANGES keyspace body", 3, "write", reason=_NO_KEYSPACES)
@command("Appends a record to the audit log and returns its number: QUORATE.APPEND data", 2, "write", reason=_NO_AUDIT)
@command("Returns up to 100 records of the audit log: QUORATE.RECORDS first", 2, "readonly", reason=_NO_AUDIT)
@command("Returns the proof of a record, or nil until it is signed: QUORATE.PROOF n", 2, "readonly", reason=_NO_AUDIT)
def _refuse(_space: Space, _args: list[bytes], *, reason: str) -> Reply:
    raise CommandError("ERR", reason)
