"""Ownership without epochs: leases end as usual, but the store accepts the writes of former owners.

`quorate prove --without-epochs` plants it. It is not in `BUGS`, because the campaigns do not use the services.
"""

from typing import Final

from quorate.client import Transaction
from quorate.lab.museum.bug import Bug
from quorate.node.store import transaction


class _Unfenced(Transaction):
    """Ignores the version of a workflow's history, which serves as a second epoch."""

    def expect(self, key: str | bytes, version: int) -> None:
        pass


WITHOUT_EPOCHS: Final = Bug(
    name="without-epochs",
    story="An owner is paused until its lease has ended. It then writes, although another process has taken over.",
    source="Kleppmann, How to do distributed locking, 2016",
    layer="store",
    caught_by=(),
    level="loop",
    plants=(
        (transaction, lambda db, watches, commands, _holds=(), **_options: transaction(db, watches, commands)),
        (Transaction, _Unfenced),
    ),
)
