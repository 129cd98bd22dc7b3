"""Whether the text that is being compiled gets the errors of PostgreSQL that release 0.3.0 did not have.

That release accepted an upsert with a repeated key, an unknown label of an enum, X'1F' as bytes, and functions with
effects in some places where they may run more often than in PostgreSQL. Its engine names still do. The rules hold for
a strict session (`Database._become_strict`), and in stored functions, which came later and may catch these errors.

They change the compiled text, so whatever keeps a statement for several connections has them in its key.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_ARE_ON: Final = ContextVar("strict rules", default=False)


def has_strict_rules() -> bool:
    """Return whether they hold now."""
    return _ARE_ON.get()


@contextmanager
def with_strict_rules(*, are_on: bool) -> Iterator[None]:
    """Parse or compile with them, or without."""
    token = _ARE_ON.set(are_on)
    try:
        yield
    finally:
        _ARE_ON.reset(token)
