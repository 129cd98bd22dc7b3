"""Refuses fixtures that only the test's own connection can see, and finds the line that keeps them uncommitted."""

import contextlib
import inspect
import os
import sys
import traceback
from typing import Any

from quorate.kernel.errors import UsageError
from quorate.races.fixtures import instances
from quorate.races.points import has_django, own_place


def open_connections() -> list[Any]:
    """Return the connections of this process to PostgreSQL."""
    found = []
    for module, name in (("psycopg", "BaseConnection"), ("psycopg2.extensions", "connection")):
        if sys.modules.get(module):
            found += [one for one in instances(getattr(sys.modules[module], name)) if not one.closed]
    return [one for one in found if one.fileno() >= 0]  # another thread may just be connecting


def refuse_uncommitted(writers: set[int]) -> None:
    """Raise UsageError if one of the backends that have uncommitted writes belongs to this process."""
    for connection in open_connections() if writers else ():
        if connection.info.backend_pid in writers:
            raise UsageError(
                "the fixtures are not committed, so the connections of the requests cannot see them; "
                + _advice(connection)
            )


def _advice(connection: object) -> str:
    wrappers = sys.modules["django.db"].connections.all() if has_django() else ()
    in_blocks = [one for one in wrappers if one.connection is connection and one.in_atomic_block]
    if not in_blocks:
        return (
            f"commit them before {own_place()}, as with session.commit(); "
            "if a fixture binds the session to a connection in a transaction, bind it to the engine instead"
        )
    from quorate.django import internals

    if internals.is_in_test_case(in_blocks[0]):
        for frame, _ in traceback.walk_stack(sys._getframe()):
            if issubclass(case := type(frame.f_locals.get("self")), sys.modules["django.test"].TestCase):
                return _advice_for_class(case)
            if item := frame.f_locals.get("pyfuncitem"):
                line = _line_of(item.function, "django_db", "def ")
                return f"at {line}, mark the test with @pytest.mark.django_db(transaction=True)"
    return f"move the call at {own_place()} out of its transaction.atomic()"


def _advice_for_class(case: type) -> str:
    advice = f"at {_line_of(case, 'class ')}, write `class {case.__name__}(TransactionTestCase):`"
    if sum("setUpTestData" in vars(one) for one in case.__mro__) > 1:
        advice += ", and call its setUpTestData() from setUp()"
    return advice


def _line_of(definition: Any, *words: str) -> str:
    """Return the first line of a class or function, with its decorators, that has one of some words."""
    with contextlib.suppress(OSError, TypeError):
        lines, first = inspect.getsourcelines(definition)
        for number, line in enumerate(lines, first):
            if any(word in line for word in words):
                return f"{os.path.relpath(inspect.getfile(inspect.unwrap(definition)))}:{number}"
    return str(definition.__qualname__)
