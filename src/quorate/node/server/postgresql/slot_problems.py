"""What is wrong with the replication slots of users. Only the node of the primary knows them."""

from collections.abc import Iterator

from quorate.base.common.backend import PostgresqlInfo, Problem
from quorate.node.server.postgresql.load_problems import problem
from quorate.postgresql.record import listed


def slot_problems(info: PostgresqlInfo) -> Iterator[Problem]:
    """A slot that does not ask to survive is only a note."""
    unprotected: dict[tuple[str, str], list[str]] = {}
    for slot in info.slots:
        if slot.loss:
            state = "was lost and created again, so its consumer may lack changes" if slot.exists else "is lost"
            yield problem(
                "SlotLost",
                f"the replication slot {slot.name} {state}: {slot.loss}. Give its consumer a new copy of the tables, "
                f"and run `quorate postgresql slots --forget {slot.name}`",
            )
        if slot.is_forgotten:
            yield problem(
                "SlotForgotten",
                f"the replication slot {slot.name} has not advanced for an hour, or keeps half of the WAL that it may; "
                "start its consumer, or drop it",
            )
        if slot in info.endangered_slots:
            yield problem("SlotAtRisk", f"a failover could lose the replication slot {slot.name}, because {slot.risk}")
        elif slot.risk and len(info.members) > 1:
            unprotected.setdefault(("logical" if slot.database else "physical", slot.risk), []).append(slot.name)
    for (kind, risk), names in unprotected.items():
        text = f"PostgreSQL: a failover loses the {kind} replication slots {listed(names)}, because {risk}"
        yield Problem(text, is_of_cluster=True, is_note=True)
