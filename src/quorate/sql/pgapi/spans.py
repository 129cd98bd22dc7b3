"""Records statements as spans of OpenTelemetry, with the names that its instrumentation for psycopg uses."""

import contextlib
import sys
from typing import Any, Final

from quorate.client import program_span
from quorate.sql.dbapi.statements import words_of
from quorate.sqlcore import POSTGRESQL, lex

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
    trace = sys.modules.get("opentelemetry.trace")
    # Many libraries import OpenTelemetry. The providers of that module record nothing.
    if trace is None or type(trace.get_tracer_provider()).__module__ == trace.__name__:
        return _NO_SPAN
    verb = next(words_of(text, POSTGRESQL), "").upper()
    attributes = {
        "db.system.name": "postgresql",
        "db.namespace": database_name,
        "db.operation.name": verb,
        "db.query.text": _without_literals(text[:_READ_LENGTH]),
    }
    return program_span(verb or database_name, "CLIENT", attributes=attributes)
