"""Commands as values, and the transaction that combines several. `node/store/commands` executes them."""

from collections.abc import Sequence
from typing import Final, NamedTuple, final

import msgspec

from quorate.base.common.bodies import BodyCodec
from quorate.base.common.reply import ReplyError
from quorate.kernel import Malformed, RequestKey


@final
class Command(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """One command of one caller. Immutable."""

    # Number of the database it runs in; 0 or more.
    db: int
    # Name in upper case, followed by the arguments as received.
    args: list[bytes]
    # Set if the command must be applied only once, even if it is retried.
    key: RequestKey | None = None


def needs_format(feature: str, number: int) -> ReplyError:
    """Return the error for a feature that the format of the cluster does not have yet."""
    return ReplyError(
        "ERR",
        f"{feature} needs cluster format {number}; nothing was done. Upgrade all nodes, then run "
        "`quorate rollout finalize`",
    )


class Watch(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """A key and its expected version."""

    db: int
    key: bytes
    # 0 or less: the key does not exist; see `node/store/commands/transactions.py`.
    version: int


class Hold(NamedTuple):
    """The epoch with which the caller must still hold a tenure; see `tenures.py`."""

    name: bytes
    epoch: int


class TransactionBody(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    """The content of QUORATE.EXEC; see `transaction`."""

    watches: list[Watch]
    commands: list[Command]
    holds: list[Hold] = []
    is_atomic: bool = False


TRANSACTIONS: Final = BodyCodec(TransactionBody)


def transaction(
    db: int,
    watches: Sequence[tuple[int, bytes, int]],
    commands: Sequence[Command],
    holds: Sequence[Hold] = (),
    *,
    is_atomic: bool = False,
) -> Command:
    """Return a command that runs all given commands atomically if no watched key has changed.

    Args:
        db: database of the caller; each command has its own.
        watches: (database, key, version); see `Watch`.
        commands: run in order; their own request keys are ignored.
        holds: tenures that the caller must still hold.
        is_atomic: a command that fails undoes the others, and its error is the reply. Otherwise as in MULTI.

    Returns:
        A command whose reply is the list of replies, NIL_ARRAY if a watched key has changed, or the error FENCED.
    """
    body = TransactionBody([Watch(*watch) for watch in watches], list(commands), list(holds), is_atomic)
    return Command(db, [b"QUORATE.EXEC", TRANSACTIONS.encode(body)])


def transaction_body(args: list[bytes]) -> TransactionBody | None:
    """Return the content of a transaction; None if it cannot be decoded."""
    try:
        # Routing and permissions must see the commands of every body that a store of any format would run.
        return TRANSACTIONS.decode(args[1], store_format=1)
    except Malformed, IndexError:
        return None


def transaction_parts(command: Command) -> list[Command]:
    """Return a read of each watched key and the commands of a transaction; empty if it cannot be decoded."""
    body = transaction_body(command.args)
    if body is None:
        return []
    watched = [Command(watch.db, [b"QUORATE.VERSIONS", watch.key]) for watch in body.watches]
    held = [Command(command.db, [b"QUORATE.HOLDERS", hold.name]) for hold in body.holds]
    return [*watched, *held, *(inner for inner in body.commands if inner.args)]


ONLY: Final = b"QUORATE.ONLY"
PHANTOM_FOUND: Final = "a key was added to the span of a scan"


def phantom_check(start: bytes, end: bytes, keys: Sequence[bytes]) -> Command:
    """Return the command that fails if a span has other keys than these. An empty end means no upper bound."""
    return Command(0, [ONLY, start, end, *keys])
