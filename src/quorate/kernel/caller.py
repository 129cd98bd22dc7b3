"""The interface of a client connection that waits for replies."""

from typing import Protocol, TypeVar

R_contra = TypeVar("R_contra", contravariant=True)


class Caller(Protocol[R_contra]):
    """A client connection, as a node sees it; hashable. `R_contra` is the type of its replies.

    One that passes its replies on to another caller names that in an attribute `forwards_to`. Requests keep their
    order beside a long command only if they lead to the same caller.
    """

    def __hash__(self) -> int: ...

    @property
    def defers_reads(self) -> bool:
        """Whether replies to reads cannot be delivered now.

        The node may then pass the read itself to `complete` instead of executing it; the caller sends it again later.
        """

    def complete(self, reply: R_contra) -> None:
        """Accept the next reply. Replies of one kind (writes or reads) arrive in the order of the requests."""

    def flush(self) -> None:
        """Send the completed replies. Called once after all completions of one turn."""
