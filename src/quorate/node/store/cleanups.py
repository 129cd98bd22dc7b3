"""Cleanups: transactions that must write a little in order to free more, such as a DELETE in SQL.

A node that is short of space cannot tell them from growth, so the client declares them. It deletes the marker of a
prefix, a key that never exists. Then the transaction may write below that prefix while the disks have a reserve. The
marker needs the same rights and has the same group as those keys, and it means nothing to the log or to older nodes.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from quorate.base.common.commands import Command, transaction_parts
from quorate.base.common.keys import CLEANUP_PREFIXES, CLEANUP_SUFFIX
from quorate.node.store.commands.transactions import named_keys, needs_space

_MARKER_COUNT_MAX: Final = 16


def is_declared(deleted: Iterable[bytes], written: Iterable[bytes]) -> bool:
    """Return whether the markers among the deleted keys cover all written keys."""
    markers = (key for key in deleted if key.endswith(CLEANUP_SUFFIX) and key.startswith(CLEANUP_PREFIXES))
    prefixes = tuple(key.removesuffix(CLEANUP_SUFFIX) for key in islice(markers, _MARKER_COUNT_MAX))
    return all(key.startswith(prefixes) for key in written)


def is_cleanup(command: Command) -> bool:
    """Return whether a command is a transaction that needs space only for a declared cleanup."""
    parts = transaction_parts(command) if command.args[0] == b"QUORATE.EXEC" else []
    writes = list(filter(needs_space, parts))
    # Other commands, such as scripts, can store far more than their own size.
    if not writes or any(part.args[0] not in (b"SET", b"MSET") for part in writes):
        return False
    deleted = (key for part in parts if part.args[0] == b"DEL" for key in part.args[1:])
    return is_declared(deleted, (key for part in writes for key in named_keys(part)))


def adds_only_by_scripts(command: Command) -> bool:
    """Return whether a command or transaction needs space only to run or load scripts."""
    parts = transaction_parts(command) if command.args[0] == b"QUORATE.EXEC" else [command]
    return all(part.args[0].startswith((b"EVAL", b"SCRIPT")) for part in parts if needs_space(part))
