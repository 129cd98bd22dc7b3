"""`quorate postgresql slots`: the replication slots of users, and the acknowledgement of a lost one."""

from typing import Annotated, Final

import typer

from quorate.cli.access import Access, for_admin
from quorate.cli.output import echo
from quorate.cli.postgresql_access import current_info, superuser_session, wait_for
from quorate.cli.postgresql_status import slot_lines
from quorate.kernel.errors import Refused
from quorate.postgresql.slot_ledger import forget_lost_slot

_NOTICE_S: Final = 10.0


@for_admin
def slots(
    access: Access,
    forget: Annotated[
        str, typer.Option(help="Acknowledge that this slot is lost, which ends its error.", metavar="NAME")
    ] = "",
) -> None:
    """Show whether each replication slot would survive a failover, or acknowledge the loss of one."""
    info = current_info(access)
    if not info.is_serving or info.activity != "primary":
        raise Refused("only the primary knows the slots, and it does not answer; see `quorate postgresql status`")
    if not forget:
        echo("\n".join(slot_lines(info)) or "there are no replication slots of users")
        return
    with superuser_session(access, info, "postgres") as session:
        if not forget_lost_slot(session, forget):
            lost = ", ".join(slot.name for slot in info.slots if slot.loss) or "none"
            raise Refused(f"no slot {forget!r} is lost; the lost ones are: {lost}")

    def check_status() -> None:
        if any(slot.name == forget and slot.loss for slot in current_info(access).slots):
            raise Refused(f"the loss of {forget} is acknowledged, but the status still shows it")

    wait_for(check_status, _NOTICE_S)
    echo(f"the loss of the slot {forget} is acknowledged")
