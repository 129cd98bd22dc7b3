"""What this package needs of the embedded tables. Their dialects implement it, so PostgreSQL needs no SQL engine."""

from contextlib import AbstractContextManager

from sqlalchemy.engine.default import DefaultDialect

from quorate.services import attempts


class EmbeddedDialect(DefaultDialect):
    """The base of all dialects for the embedded tables."""

    def joining(self, attempt: attempts.WorkAttempt | None) -> AbstractContextManager[None]:
        """Open new connections on the transaction of an attempt during a block."""
        raise NotImplementedError
