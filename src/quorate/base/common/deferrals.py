"""What a store answers for a command that cannot run yet because of a long command. No client sees these replies."""

from enum import Enum, auto

from quorate.base.common.reply import ReplyError


class Reason(Enum):
    """Why a command has no reply yet. Except for RUNNING it has had no effect, and its node submits it again."""

    # It can run at once, but only after the earlier commands of its connection.
    SKIPPED = auto()
    # It needs a key of the long command.
    RESERVED = auto()
    # It is long too, and waits for its turn.
    QUEUED = auto()
    # It is the long command. Its reply follows at the end.
    RUNNING = auto()


class Deferred(ReplyError, frozen=True):
    """Takes the place of a reply."""

    reason: Reason
    # The long command that it waits for; 0 if there is none.
    long_id: int
    # The entry since which the store skips the writes of this node.
    halted_index: int


def deferred(reason: Reason, long_id: int = 0, halted_index: int = 0) -> Deferred:
    """Return the reply for a reason."""
    return Deferred("TIMEDOUT", "the request waits for a long command", reason, long_id, halted_index)


class ReservedError(Exception):
    """A command needs a key that a long command has reserved. It has changed nothing when this leaves it.

    Args:
        stored_key: the number of the database and the key, if the command was about to change that key.
    """

    def __init__(self, stored_key: bytes | None = None) -> None:
        super().__init__()
        self.stored_key = stored_key
