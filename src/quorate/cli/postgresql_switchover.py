"""`quorate postgresql switchover`, which `quorate postgresql settings` also uses."""

import contextlib
import math
import time
from typing import Annotated, Final

import typer

from quorate.cli.access import KNOCK_TIMEOUT_S, Access, for_admin
from quorate.cli.arguments import AbandonIfBusy, AllowSlotLoss, WaitForWork
from quorate.cli.output import echo
from quorate.cli.postgresql_access import ask_info, node_accesses
from quorate.client.long_work import WAIT_S, wait_for_long_work
from quorate.client.standby_check import successor_with_slots
from quorate.kernel.errors import QuorateError, Refused, Unreachable

# The node answers earlier unless the checkpoint of the primary still makes progress.
_SWITCHOVER_S: Final = 3_600.0


@for_admin
def switchover(
    access: Access,
    node: Annotated[int | None, typer.Argument(help="Id of the new primary. Default: the most current.", min=1)] = None,
    abandons: AbandonIfBusy = False,
    wait: WaitForWork = WAIT_S,
    allow_slot_loss: AllowSlotLoss = False,
) -> None:
    """Make a standby the primary. Requests in progress may finish, and new connections wait for it."""
    primary = switch_over(access, node or 0, wait_s=wait, may_end_sessions=not abandons, may_lose_slots=allow_slot_loss)
    if node not in (None, primary):
        raise Refused(f"node {node} has not taken over in time; node {primary} is now the primary")
    echo(f"node {primary} is now the primary")


def switch_over(
    access: Access, node: int = 0, *, wait_s: float, may_end_sessions: bool = True, may_lose_slots: bool = False
) -> int:
    """Print what the drain did to sessions, and return the new primary. With 0, it is the most current standby."""
    _status, info = ask_info(access)
    former = node_accesses(access).get(info.primary)
    if former is None and info.is_serving and not may_end_sessions:
        raise Unreachable(f"--abandon-if-busy needs the node of the primary, but node {info.primary} does not answer")
    if info.is_serving and not may_lose_slots:
        if former is None:
            raise Unreachable(
                f"only node {info.primary} knows the replication slots, and it does not answer; see --allow-slot-loss"
            )
        node = successor_with_slots(ask_info(former)[1], node)
    if former is not None and node != info.primary:
        former.run(lambda db: wait_for_long_work(lambda *args: db.executor.admin(list(args)), echo, wait_s))
    options = () if may_end_sessions else (b"ABANDON-IF-BUSY",)
    began_s = time.monotonic()
    primary = (former or access).ask(b"POSTGRESQL", b"SWITCHOVER", b"%d" % node, *options, timeout=_SWITCHOVER_S)
    if former is not None:
        with contextlib.suppress(QuorateError):  # the switchover does not depend on this report
            age_ms = math.ceil((time.monotonic() - began_s) * 1_000)
            for note in former.ask(b"POSTGRESQL", b"DRAINS", b"%d" % age_ms, timeout=KNOCK_TIMEOUT_S):
                echo(note.decode())
    return int(primary)
