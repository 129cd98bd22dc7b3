"""Compares what the sessions of the application get on the two sides. No stream carries settings or grants."""

from typing import Final

from quorate.kernel.errors import Refused
from quorate.postgresql.imports.copy import SKIPPED_SETTINGS, listed
from quorate.postgresql.imports.source import RESULT_SETTINGS, Facts, read_facts
from quorate.postgresql.moves.cluster import owner_of
from quorate.postgresql.moves.link import Link
from quorate.postgresql.moves.move import Move
from quorate.postgresql.session import SqlFailed, quoted_name, quoted_text

_OWN_ROLES: Final = "quorate"
# A source must not make the cluster's superuser try a setting that the owner could not.
_SHOWN: Final = "SELECT set_config(name, {}, true) FROM pg_settings WHERE name = {} AND context = 'user'"


def compare_sessions(move: Move) -> None:
    """Report the differences. Before a switch to the cluster, raise Refused for one that changes results."""
    source, cluster = (read_facts(side.link.clients, side.link.place) for side in (move.source, move.cluster))
    owner = owner_of(move.cluster)
    role = source.application_role(owner)
    old, new = (_settings(facts, name, move.cluster.link) for facts, name in ((source, role), (cluster, owner)))
    # A login that has its own value of one hides that of its server.
    of_roles = {setting.partition("=")[0] for _role, setting in source.settings}
    if move.writer is move.source and (hidden := sorted((of_roles & {*RESULT_SETTINGS}) - old.keys())):
        raise Refused(
            f"the login of the move has its own {listed(hidden)}, which hides the application's. Nothing was switched. "
            f"In the source, reset that for the login, or set it for the role {role}"
        )
    names = (old.keys() | new.keys()) - ({*RESULT_SETTINGS} - (old.keys() & new.keys()))
    texts = {
        name: f"{name} is {old.get(name, 'not set')} in the source, and {new.get(name, 'not set')} in the cluster"
        for name in sorted(names)
        if old.get(name) != new.get(name)
    }
    if move.writer is move.source and (changing := [name for name in texts if name in RESULT_SETTINGS]):
        remedies = [
            f"SELECT set_config('{name}', {quoted_text(old[name])}, false); "
            f"ALTER ROLE {quoted_name(owner)} IN DATABASE {quoted_name(move.name)} SET {name} FROM CURRENT;"
            for name in changing
        ]
        raise Refused(
            f"the application would get other results: {'; '.join(texts[name] for name in changing)}. Nothing was "
            f"switched. Make them equal on either side; in the cluster, with: {' '.join(remedies)}"
        )
    if texts:
        move.report(f"note: for the application, {listed([*texts.values()], '; ')}")
    for facts, other, title in ((source, cluster, "the source"), (cluster, source, "the cluster")):
        roles = sorted({*facts.other_roles} - {*other.other_roles, role, owner})
        if roles := [name for name in roles if not name.startswith(_OWN_ROLES)]:
            move.report(f"note: only in {title}, {listed(roles)} own objects or have privileges")


def _settings(facts: Facts, role: str, cluster: Link) -> dict[str, str]:
    given = [*facts.server_settings, *(setting for of_role, setting in facts.settings if of_role in ("", role))]
    values = {name: value for name, _, value in (setting.partition("=") for setting in given)}
    return {name: _as_shown(cluster, name, value) for name, value in values.items() if name not in SKIPPED_SETTINGS}


def _as_shown(cluster: Link, name: str, value: str) -> str:
    """One value has several forms, such as 5000 and 5s."""
    try:
        return str(cluster.value(_SHOWN.format(quoted_text(value), quoted_text(name))) or value)
    except SqlFailed as cause:
        if not cause.state:
            raise
        return value
