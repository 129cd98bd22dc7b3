"""Makes PostgreSQL store the payloads of tickets apart from their rows. No model changes, and no row is rewritten.

Tickets work without this change, so it neither stalls the site nor fails a deployment. While ALTER TABLE waits for its
lock, each new ticket waits behind it. So it gives up soon, and tries again.
"""

# ruff: noqa: D101, RUF012

import functools
import time
from typing import Final

from django.db import DatabaseError, migrations, transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from quorate.services import tickets

_SET_TIMEOUT: Final = "SET LOCAL lock_timeout = '200ms'"
_PAUSE_S: Final = 1.0
_ATTEMPT_COUNT: Final = 50
_LOCK_NOT_AVAILABLE: Final = "55P03"
_INSUFFICIENT_PRIVILEGE: Final = "42501"


def _alter(statement: str, _apps: object, editor: BaseDatabaseSchemaEditor) -> None:
    wrapper = editor.connection
    if wrapper.display_name != "PostgreSQL":
        return
    reason = "other transactions keep using it"
    for _ in range(_ATTEMPT_COUNT):
        try:
            with transaction.atomic(wrapper.alias):
                editor.execute(_SET_TIMEOUT)
                editor.execute(statement)
        except DatabaseError as error:
            if tickets.sqlstate_of(error) == _INSUFFICIENT_PRIVILEGE:
                reason = "this role does not own it"
                break
            if tickets.sqlstate_of(error) != _LOCK_NOT_AVAILABLE:
                raise
            time.sleep(_PAUSE_S)
        else:
            return
    tickets.sources.log.warning(
        "the table of tickets in DATABASES[%r] is unchanged, because %s; tickets work, but its owner should run: %s",
        wrapper.alias,
        reason,
        " ".join(statement.split()),
    )


class Migration(migrations.Migration):
    atomic = False

    dependencies = [("quorate", "0001_tickets")]

    operations = [
        migrations.RunPython(
            functools.partial(_alter, tickets.statements.SEPARATE_PAYLOADS),
            functools.partial(_alter, tickets.statements.JOIN_PAYLOADS),
            hints={"model_name": "ticket"},
        )
    ]
