"""`quorate postgresql settings`: shows the settings of all nodes, and changes them one node at a time.

The standbys come first, so a setting with which a server does not start never reaches the primary. The record says
which node has which settings, so the command can be interrupted and repeated.
"""

import contextlib
import shlex
from collections.abc import Mapping
from typing import Annotated, Final

import msgspec
import typer
from rich.table import Column, Table

from quorate.base.common.backend import PostgresqlInfo
from quorate.cli.access import KNOCK_TIMEOUT_S, Access, for_admin
from quorate.cli.arguments import AbandonIfBusy, AllowSlotLoss, WaitForWork
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.cli.postgresql_access import (
    ask_info,
    current_info,
    node_accesses,
    superuser_session,
    wait_for,
    wait_for_standbys,
)
from quorate.cli.postgresql_switchover import switch_over
from quorate.client.long_work import WAIT_S
from quorate.client.standby_check import SLOT_REMEDY, require_lasting_slots, successor_with_slots
from quorate.kernel.errors import QuorateError, Refused, Unreachable, UsageError
from quorate.postgresql.channel import SharedSettings, Tuned
from quorate.postgresql.session import quoted_text
from quorate.postgresql.setting_syntax import parse_change, unquoted
from quorate.postgresql.settings import READER_DELAYS, is_setting_name, why_not_shared

_COMMAND: Final = (b"POSTGRESQL", b"SETTINGS")
_STOPS_STREAMS: Final = (
    "warning: synchronized_standby_slots stops all change streams while a standby that it names is down. The ports "
    "already hold each change until a majority has it, so run this command with --reset and that name"
)


@for_admin
def settings(
    access: Access,
    changes: Annotated[
        list[str] | None, typer.Argument(help="Such as work_mem=64MB.", metavar="[NAME=VALUE]...")
    ] = None,
    reset: Annotated[list[str] | None, typer.Option(help="Give a setting its default again; may be repeated.")] = None,
    timeout: Annotated[float, typer.Option(help="Seconds that each step may take.", min=1, max=86_400)] = 120,
    abandons: AbandonIfBusy = False,
    wait: WaitForWork = WAIT_S,
    allow_slot_loss: AllowSlotLoss = False,
) -> None:
    """Show the settings, or change them on all nodes, with restarts and a switchover if they need that."""
    if not changes and not reset:
        _show(access)
        return
    given = dict(map(parse_change, changes or ()))
    removed = [name.strip().lower() for name in reset or ()]
    shared = _ask(access)
    wanted = {name: value for name, value in shared.of_all.items() if name not in removed} | given
    if reason := why_not_shared(wanted):
        raise UsageError(reason)
    stored = {*shared.of_all, *(name for own in shared.of_nodes.values() for name in own)}
    for name in removed:
        if name not in stored:
            _check_spelling(access, name, stored)
            echo(f"{name} was not set by this command, so there is nothing to reset")
    rollout = _SettingsRollout(access, timeout, wait, may_end_sessions=not abandons, may_lose_slots=allow_slot_loss)
    rollout.change(shared.of_all, wanted)


def reset_setting(access: Access, name: str, timeout_s: float) -> None:
    """Give one shared setting its default again, on all nodes."""
    former = _ask(access).of_all
    _SettingsRollout(access, timeout_s).change(former, {key: value for key, value in former.items() if key != name})


def _check_spelling(access: Access, name: str, stored: set[str]) -> None:
    """Raise UsageError for a name that is not that of a setting. A reset of a real setting may be repeated."""
    is_unknown = not is_setting_name(name)
    if not is_unknown and "." not in name:  # the server does not know the settings of a library that is not loaded
        # Without a server the name is accepted, because the rest of the command may be the repair.
        with contextlib.suppress(QuorateError), superuser_session(access, ask_info(access)[1], "postgres") as session:
            is_unknown = not session.rows(f"SELECT 1 FROM pg_settings WHERE lower(name) = {quoted_text(name)}")
    if is_unknown:
        advice = f"this command has set {', '.join(sorted(stored)) or 'none'}"
        raise UsageError(f"--reset: PostgreSQL has no setting {name!r}; {advice}")


def _require_slots(access: Access, info: PostgresqlInfo, former: Mapping[str, str], wanted: Mapping[str, str]) -> None:
    """Raise Refused if a change of the settings would lose a replication slot."""
    names = [slot.name for slot in info.slots if slot.database and slot.exists]
    if names and former.get("wal_level") == "logical" and wanted.get("wal_level") != "logical":
        raise Refused(f"without wal_level=logical, the servers drop the slots {', '.join(names)}. {SLOT_REMEDY}")
    if any(slot.risk and not slot.has_failover for slot in info.slots):
        with superuser_session(access, info, "postgres") as session:
            of_start = session.rows("SELECT lower(name) FROM pg_settings WHERE context = 'postmaster'")
        if any(former.get(name) != wanted.get(name) for (name,) in of_start):
            require_lasting_slots(info)


def _why_overruled(name: str, tuned: Tuned, wanted: Mapping[str, str]) -> str:
    if name in tuned.of_file:
        return "from [postgresql.settings] in its file"
    if name in tuned.of_primary:
        return "because PostgreSQL cannot lower it here"
    if name in READER_DELAYS and name in wanted and tuned.values.get(name) != wanted[name]:
        return "because the node has a read port"
    return ""


def _ask(access: Access) -> SharedSettings:
    return msgspec.json.decode(access.ask(*_COMMAND, timeout=KNOCK_TIMEOUT_S), type=SharedSettings)


def _show(access: Access) -> None:
    shared = _ask(access)
    by_node = {node: _ask(own).tuned for node, own in node_accesses(access).items()}
    tuned = {node: found for node, found in sorted(by_node.items()) if found is not None}
    titles = ("setting", "from", *(f"node {node}" for node in tuned))
    table = Table(*(Column(title, overflow="fold") for title in titles), box=None, pad_edge=False)
    for name in sorted({*shared.of_all, *(name for own in tuned.values() for name in own.values)}):
        origin = "this command" if name in shared.of_all else "default"
        if any(name in own.of_primary for own in tuned.values()):
            origin = "a higher former value"
        elif any(name in own.of_file for own in tuned.values()):
            origin = "a node's file"
        table.add_row(name, origin, *(own.values.get(name, "") for own in tuned.values()))
    Console().print(table)
    for name, value in shared.of_all.items():
        if unquoted(value) is not None:  # version 0.5.0 has stored the quotes
            advice = f"quorate postgresql settings {shlex.quote(f'{name}={value}')}"
            echo(f"The quotes are part of the value of {name}. To remove them, run: {advice}")
    if shared.of_nodes:
        echo(f"A change has reached only the nodes {sorted(shared.of_nodes)}. Repeat its command, or undo it with one.")


class _Refusal(Exception):
    """A server does not work with the settings."""


class _Abandoned(Exception):
    """The primary keeps its sessions, and so its settings."""


class _SettingsRollout:
    def __init__(
        self,
        access: Access,
        timeout_s: float,
        wait_s: float = WAIT_S,
        *,
        may_end_sessions: bool = True,
        may_lose_slots: bool = False,
    ) -> None:
        self._wait_s, self._may_end_sessions = wait_s, may_end_sessions
        self._access, self._timeout_s, self._may_lose_slots = access, timeout_s, may_lose_slots

    def change(self, former: dict[str, str], wanted: dict[str, str]) -> None:
        info = current_info(self._access)
        if not (left := list(info.members)):
            raise Refused("PostgreSQL has not been created yet; `quorate postgresql status` says why")
        if not self._may_lose_slots:
            _require_slots(self._access, info, former, wanted)
        if wanted.get("synchronized_standby_slots"):
            echo(_STOPS_STREAMS, err=True)
        overruled = set()
        while left:
            node = self._next_of(left)
            before = _ask(self._access).of_nodes.get(node, former)
            wait_for_standbys(self._access, self._timeout_s, ignored_node=node)
            try:
                tuned = self._give(node, wanted)
            except _Abandoned as cause:
                raise Refused(f"{cause}\nThe standbys have the new settings; repeat the command later") from cause
            except (_Refusal, QuorateError) as cause:
                echo(f"node {node}: going back to its former settings")
                self._give(node, former if before == wanted else before)
                others = "" if not _ask(self._access).of_nodes else " Other nodes have them; undo that with a command."
                raise Refused(f"node {node} does not work with the new settings: {cause}.{others}") from cause
            echo(f"node {node}: changed")
            for name in sorted(former.keys() | wanted.keys()):
                if reason := _why_overruled(name, tuned, wanted):
                    echo(f"node {node}: {name} stays {tuned.values[name]}, {reason}")
                    overruled.add(name)
            left.remove(node)
        self._access.ask(*_COMMAND, b"ALL", msgspec.json.encode(wanted))
        if overruled:
            echo(f"the new settings are stored, but the nodes above keep their own {', '.join(sorted(overruled))}")
        else:
            echo("all nodes have the new settings")

    def _next_of(self, left: list[int]) -> int:
        """A standby that is down comes first, because the change may be its repair."""
        info = current_info(self._access)
        return min(left, key=lambda node: (node == info.primary, node not in info.missing_standbys))

    def _switch_over(self, successor: int) -> int:
        options = {"may_end_sessions": self._may_end_sessions, "may_lose_slots": self._may_lose_slots}
        try:
            return switch_over(self._access, successor, wait_s=self._wait_s, **options)
        except Refused as cause:
            if self._may_end_sessions:
                raise
            raise _Abandoned(cause) from cause  # each further attempt would hold all new connections again

    def _give(self, node: int, wanted: dict[str, str]) -> Tuned:
        """Return when the server of a node works with some settings, and all standbys have caught up."""
        access = self._access
        if (own := node_accesses(access).get(node)) is None:
            raise Unreachable(f"node {node} does not answer")
        access.ask(*_COMMAND, b"%d" % node, msgspec.json.encode(wanted))

        def loaded() -> Tuned:
            tuned = _ask(own).tuned
            if tuned is None or tuned.cluster != wanted:
                raise Refused(f"node {node} has not read its settings yet")
            if tuned.refusal:
                raise _Refusal(tuned.refusal)
            return tuned

        def restarted() -> None:
            if names := loaded().awaiting_restart:
                info = current_info(access)
                if info.primary == node and len(info.members) > 1:
                    successor = 0 if self._may_lose_slots else successor_with_slots(info)
                    echo(f"node {node}: switching over, because a restart is needed for {', '.join(names)}")
                    echo(f"node {self._switch_over(successor)} is now the primary")
                raise Refused(f"node {node} has not restarted its server yet")

        wait_for(restarted, self._timeout_s)
        wait_for_standbys(access, self._timeout_s, meanwhile=loaded)
        return wait_for(loaded, self._timeout_s)
