"""Joins the jobs, acknowledgements and other commands of several transactions with the write of their pages."""

from typing import Any

from quorate.base.common.reply import plain
from quorate.node.server.sql.activity import OpenTransaction
from quorate.node.store import Command, Hold, KeyValueStore, commands, transaction
from quorate.sqlbase.core import messages


class Attachments:
    """Those of one batch. They are applied in the order of its transactions, all or none."""

    def __init__(self) -> None:
        # Whether the batch can take no further transaction.
        self.is_closed = False
        self._bodies: dict[OpenTransaction, Any] = {}

    def __bool__(self) -> bool:
        return bool(self._bodies)

    def can_take(self, one: OpenTransaction) -> bool:
        """Return whether a transaction can follow the earlier ones. Watched keys are compared before all commands."""
        if not one.attached:
            return True
        body = commands.transaction_body([b"QUORATE.EXEC", one.attached])
        return body is not None and not (self._bodies and (body.watches or _has_ranges(body.commands)))

    def add(self, one: OpenTransaction) -> None:
        """Add the commands of a transaction, if it has any."""
        if one.attached and (body := commands.transaction_body([b"QUORATE.EXEC", one.attached])) is not None:
            self._bodies[one] = body
            self.is_closed |= _has_ranges(body.commands)

    def command(self, calls: list[list[bytes]], hold: Hold) -> Command:
        """Return the write: the calls for the pages, and then all attached commands."""
        bodies = self._bodies.values()
        watches = [(watch.db, watch.key, watch.version) for body in bodies for watch in body.watches]
        parts = [*(Command(0, call) for call in calls), *(part for body in bodies for part in body.commands)]
        return transaction(0, watches, parts, [hold, *(one for body in bodies for one in body.holds)], is_atomic=True)

    def hand_out(self, replies: list[Any]) -> None:
        """Give each transaction the replies to its commands, unless a message cannot carry them."""
        for one, body in reversed(self._bodies.items()):
            start = len(replies) - len(body.commands)
            replies, own = replies[:start], plain(replies[start:])
            try:
                one.replies = own if len(messages.encode(own)) <= messages.ROWS_BYTES_MAX else None
            except TypeError:
                one.replies = None


def needs_reserved_key(one: OpenTransaction, state: KeyValueStore) -> bool:
    """Return whether a command of a transaction names a key that a long command has reserved."""
    if state.reserved is None or not one.attached:
        return False
    body = commands.transaction_body([b"QUORATE.EXEC", one.attached])
    if body is None:
        return False
    parts = [part for part in body.commands if part.args and 0 <= part.db < len(state.spaces)]
    return any(state.spaces[part.db].is_reserved(key) for part in parts for key in commands.stored_keys(part))


def _has_ranges(parts: list[Command]) -> bool:
    return any(part.args[:1] == [b"QUORATE.RANGES"] for part in parts)
