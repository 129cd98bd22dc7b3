"""Gives a running server the settings that the record has for its node.

A setting may be valid and still make every login fail. So the server keeps new settings only if a new session works
with them. Settings that need a restart are only named here; the supervisor knows whether it may restart the server.
"""

import dataclasses
import logging
import secrets
from typing import Final

from msgspec.structs import replace

from quorate.kernel.errors import QuorateError, TimedOut
from quorate.postgresql.channel import Setup
from quorate.postgresql.health import limits
from quorate.postgresql.record import Readiness
from quorate.postgresql.session import Login, Session, SqlFailed
from quorate.postgresql.supervisor.instance import Instance

log = logging.getLogger("quorate.postgresql")

# A setting of our own, by which a new session shows which file it has read.
_MARKER: Final = "quorate.reload"


def follow_settings(instance: Instance) -> None:
    """Load the settings of `instance.setup` if they are new. `instance.settings.tuned` then has the result."""
    wanted, former = instance.setup, instance.settings.tuned
    if former is None or former.cluster == wanted.cluster_settings or instance.readiness() is not Readiness.READY:
        return
    loaded = instance.settings.loaded
    try:
        instance.settings.check(wanted)
        awaiting_restart = _load(instance, wanted)
    except QuorateError as cause:
        instance.settings.load(loaded)
        if isinstance(cause, TimedOut) or (isinstance(cause, SqlFailed) and cause.is_passing):
            raise
        log.warning("the new settings are refused: %s", cause)
        instance.settings.tuned = replace(former, cluster=wanted.cluster_settings, refusal=str(cause))
        return
    log.info("the settings have changed; those that need a restart: %s", ", ".join(awaiting_restart) or "none")
    instance.settings.note(awaiting_restart)


def _load(instance: Instance, setup: Setup) -> tuple[str, ...]:
    """Return the settings that take effect only after a restart."""
    marker = secrets.token_hex(8)
    login = _login_for_check(instance.login)
    instance.settings.load(setup, **{_MARKER: marker})

    def is_loaded() -> bool:
        with Session(instance.login, limits.RELOAD_S) as new:  # its backend is a copy of the postmaster
            return new.value(f"SELECT current_setting('{_MARKER}', true)") == marker

    if not instance.wait_until(is_loaded, limits.RELOAD_S):
        raise TimedOut("PostgreSQL has not read its settings again")
    with Session(login, limits.RELOAD_S) as new:
        return tuple(name for (name,) in new.rows("SELECT name FROM pg_settings WHERE pending_restart ORDER BY 1"))


def _login_for_check(own: Login) -> Login:
    """Return one that loads libraries like an application, unless that fails before the change, and so says nothing."""
    with_libraries = dataclasses.replace(own, loads_libraries=True)
    try:
        with Session(with_libraries, limits.RELOAD_S) as session:
            session.rows("SELECT")
    except SqlFailed as error:
        if error.is_passing:
            raise
        return own
    return with_libraries
