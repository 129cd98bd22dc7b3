"""What the processes of an application tell the cluster about the tickets in their PostgreSQL, for its status."""

from typing import Annotated, Final

import msgspec

REPORT_PREFIX: Final = b"quorate:tickets:"
"""With the name of the database, the key of a report. It exists only while a ticket waits."""


class TicketReport(msgspec.Struct, tag=1, tag_field="format"):
    """The oldest ticket that the cluster has not taken, as JSON."""

    id: Annotated[str, msgspec.Meta(pattern=r"^[\w-]{1,64}$")]
    # In ms since 1970, so that its age grows even if no process reports again.
    made_ms: Annotated[int, msgspec.Meta(ge=0)]
    # Whether its database belongs to another cluster or name.
    is_refused: bool
