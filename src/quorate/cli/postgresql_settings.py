"""`quorate postgresql settings`: shows the settings of all nodes, and changes them one node at a time.

The standbys come first, so a setting with which a server does not start never reaches the primary. The record says
which node has which settings, so the command can be interrupted and repeated.
"""

from typing import Annotated, Final

import msgspec
import typer
from rich.table import Column, Table

from quorate.cli.access import KNOCK_TIMEOUT_S, Access, for_admin
from quorate.cli.console import Console
from quorate.cli.output import echo
from quorate.cli.postgresql_access import current_info, node_accesses, wait_for, wait_for_standbys
from quorate.kernel.errors import QuorateError, Refused, Unreachable, UsageError
from quorate.postgresql.channel import SharedSettings, Tuned
from quorate.postgresql.settings import why_not_shared

_COMMAND: Final = (b"POSTGRESQL", b"SETTINGS")


@for_admin
def settings(
    access: Access,
    changes: Annotated[
        list[str] | None, typer.Argument(help="Such as work_mem=64MB.", metavar="[NAME=VALUE]...")
    ] = None,
    reset: Annotated[list[str] | None, typer.Option(help="Give a setting its default again; may be repeated.")] = None,
    timeout: Annotated[float, typer.Option(help="Seconds that each step may take.", min=1, max=86_400)] = 120,
) -> None:
    """Show the settings, or change them on all nodes, with restarts and a switchover if they need that."""
    if not changes and not reset:
        _show(access)
        return
    former = _ask(access).of_all
    wanted = {name: value for name, value in former.items() if name not in map(str.lower, reset or ())}
    for change in changes or ():
        name, equals, value = change.partition("=")
        if not equals:
            raise UsageError(f"expected NAME=VALUE, got {change!r}")
        wanted[name.strip().lower()] = value
    if reason := why_not_shared(wanted):
        raise UsageError(reason)
    _SettingsRollout(access, timeout).change(former, wanted)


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
    if shared.of_nodes:
        echo(f"A change has reached only the nodes {sorted(shared.of_nodes)}. Repeat its command, or undo it with one.")


class _Refusal(Exception):
    """A server does not work with the settings."""


class _SettingsRollout:
    def __init__(self, access: Access, timeout_s: float) -> None:
        self._access, self._timeout_s = access, timeout_s

    def change(self, former: dict[str, str], wanted: dict[str, str]) -> None:
        left = list(current_info(self._access).members)
        if not left:
            raise Refused("PostgreSQL has not been created yet; `quorate postgresql status` says why")
        while left:
            node = self._next_of(left)
            before = _ask(self._access).of_nodes.get(node, former)
            wait_for_standbys(self._access, self._timeout_s, ignored_node=node)
            try:
                tuned = self._give(node, wanted)
            except (_Refusal, QuorateError) as cause:
                echo(f"node {node}: going back to its former settings")
                self._give(node, former if before == wanted else before)
                others = "" if not _ask(self._access).of_nodes else " Other nodes have them; undo that with a command."
                raise Refused(f"node {node} does not work with the new settings: {cause}.{others}") from cause
            echo(f"node {node}: changed")
            for name in sorted(former.keys() | wanted.keys()):
                if name in tuned.of_file:
                    echo(f"node {node}: {name} stays {tuned.values[name]}, from [postgresql.settings] in its file")
                elif name in tuned.of_primary:
                    echo(f"node {node}: {name} stays {tuned.values[name]}, because PostgreSQL cannot lower it here")
            left.remove(node)
        self._access.ask(*_COMMAND, b"ALL", msgspec.json.encode(wanted))
        echo("all nodes have the new settings")

    def _next_of(self, left: list[int]) -> int:
        """A standby that is down comes first, because the change may be its repair."""
        info = current_info(self._access)
        return min(left, key=lambda node: (node == info.primary, node not in info.missing_standbys))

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
                    echo(f"node {node}: switching over, because a restart is needed for {', '.join(names)}")
                    echo(f"node {access.ask(b'POSTGRESQL', b'SWITCHOVER', b'0')} is now the primary")
                raise Refused(f"node {node} has not restarted its server yet")

        wait_for(restarted, self._timeout_s)
        wait_for_standbys(access, self._timeout_s, meanwhile=loaded)
        return wait_for(loaded, self._timeout_s)
