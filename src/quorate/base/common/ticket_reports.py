"""What the processes of an application tell the cluster about the tickets in their PostgreSQL, for its status."""

from typing import Annotated, Final

import msgspec

REPORT_PREFIX: Final = b"quorate:tickets:"
"""With the name of the database, the key of a report. It exists only while a ticket waits."""
SERVERS_PREFIX: Final = REPORT_PREFIX + b"~servers/"
"""The same for a `ServerReport`. Logins that may write the other reports may write these too."""
UNDELIVERED_PREFIX: Final = REPORT_PREFIX + b"~undelivered 1/"
"""The same for the number of its failed starts and signals, while it has any."""
UNKNOWN_TASK_PREFIX: Final = REPORT_PREFIX + b"~unknown 1/"
"""With a digest of a queue and a task of Celery: 1 while no worker knows that task, and otherwise 0."""
RIVALRY_SHOWN_MS: Final = 300_000


class TicketReport(msgspec.Struct, tag=1, tag_field="format"):
    """The oldest ticket that the cluster has not taken, as JSON."""

    id: Annotated[str, msgspec.Meta(pattern=r"^[\w-]{1,64}$")]
    # In ms since 1970, so that its age grows even if no process reports again.
    made_ms: Annotated[int, msgspec.Meta(ge=0)]
    # Whether its database belongs to another cluster or name.
    is_refused: bool


class ServerReport(msgspec.Struct, tag="servers 1", tag_field="format"):
    """The writable servers on which processes have seen the tickets of one database, as JSON."""

    database: str
    latest: str
    # Newest first.
    former: list[str]
    # When a former server was last seen again, in ms since 1970; 0 if never.
    returned_ms: int

    def has_rival(self, now_ms: int) -> bool:
        """Return whether two servers have recently been in use at once."""
        return bool(self.former) and self.returned_ms > 0 and abs(now_ms - self.returned_ms) < RIVALRY_SHOWN_MS

    @property
    def warning(self) -> str:
        """What to tell people then."""
        return (
            f"two writable servers have the tickets of the database {self.database!r}: {self.latest!r} and "
            f"{self.former[0]!r}. Each one's workers can take and drop the other's tasks. If one is a copy, "
            "give it its own name in the URL of the cluster, and adopt it there"
        )
