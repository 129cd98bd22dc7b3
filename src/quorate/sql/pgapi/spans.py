"""Records statements as spans of OpenTelemetry, with the names that its instrumentation for psycopg uses."""

import contextlib
import sys
from collections.abc import Iterator
from typing import Any, Final

from quorate.client import program_span
from quorate.sql.dbapi.statements import words_of
from quorate.sqlbase.core import POSTGRESQL, lex

_API: Final = "opentelemetry.trace"
_NO_SPAN: Final = contextlib.nullcontext()
_READ_LENGTH: Final = 4_000


def _without_literals(text: str) -> str:
    pieces = []
    copied = 0
    for token in lex(text, POSTGRESQL):
        if token.kind in ("string", "number", "open_quote"):
            pieces += [text[copied : token.start], "?"]
            copied = token.end
    return "".join([*pieces, text[copied:]])


def statement_span(database_name: str, text: str) -> contextlib.AbstractContextManager[Any]:
    """Return the context for one statement. Its span has no parameters or literals, because they may be secret."""
    # Another thread may be in the middle of the import.
    get_provider = getattr(sys.modules.get(_API), "get_tracer_provider", None)
    # Many libraries import OpenTelemetry. The providers of that module record nothing.
    if get_provider is None or type(get_provider()).__module__ == _API:
        return _NO_SPAN
    return _recorded(database_name, text)


@contextlib.contextmanager
def _recorded(database_name: str, text: str) -> Iterator[None]:
    from opentelemetry import trace

    verb = next(words_of(text, POSTGRESQL), "").upper()
    attributes = {
        "db.system.name": "postgresql",
        "db.namespace": database_name,
        "db.operation.name": verb,
        "db.query.text": _without_literals(text[:_READ_LENGTH]),
    }
    # Its requests get no spans. One query can fetch pages hundreds of times.
    with program_span(verb or database_name, "CLIENT", attributes=attributes), trace.use_span(trace.INVALID_SPAN):
        yield
