"""The check of a scan at the commit of a transaction.

The transaction watches the keys that its scan has returned, which covers changes and removals. This command covers the
keys that were added (phantoms). A keyspace in ranges runs it on the first such key that its gateway finds, and compares
the span in the commit.
"""

from collections.abc import Iterable

from quorate.base.common.commands import ONLY, PHANTOM_FOUND, phantom_check
from quorate.base.common.limits import ORDERED
from quorate.base.common.reply import OK, CommandError, Reply, ReplyError
from quorate.node.store.command import Where, command
from quorate.node.store.state.ordered_keys import keys_in_order
from quorate.node.store.state.space import Space

COMMAND, FOUND, check = ONLY, PHANTOM_FOUND, phantom_check


@command(
    "QUORATE.ONLY start end [key …]: fails with CONFLICT if there are other keys in the span",
    -3,
    "readonly",
    since=3,
    works_in=Where.ORDERED,
    classes="keyspace",
)
def _only(space: Space, args: list[bytes]) -> Reply:
    if space.store.limits.group_count > 1:
        raise CommandError(
            "ERR",
            "a transaction cannot scan the default keyspace if group_count is above 1, because the keys of a span are "
            "in all groups; read the keys with get_many, or keep them in ranges",
        )
    space.store.spend(ORDERED * len(args))
    return compare(args, keys_in_order(space, args[1], args[2] or None))


def compare(args: list[bytes], keys: Iterable[bytes]) -> Reply:
    """Return the reply to the command, given existing keys in and around its span."""
    _, start, end, *listed = args
    known = set(listed)
    if any(key not in known and start <= key and not b"" < end <= key for key in keys):
        return ReplyError("CONFLICT", FOUND)
    return OK
