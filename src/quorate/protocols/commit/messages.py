"""Calls, messages, records and outputs of the commit protocols."""

from typing import Literal

from quorate.kernel import Call, Message, NodeId, Output, Record

Outcome = Literal["committed", "aborted"]
Doubt = Literal["prepared", "precommitted"]
Phase = Literal["working"] | Doubt | Outcome


class Begin(Call, frozen=True):
    """Try to commit. Call it at the coordinator at most once, even across restarts: a retry is a new transaction."""


class Refuse(Call, frozen=True):
    """Abort at a participant that cannot do its part. This has no effect after its vote."""


class Prepare(Message, frozen=True):
    """The coordinator's request for a vote."""


class Yes(Message, frozen=True):
    """A participant's promise that it can commit. It votes no with a `Decision`."""


class Decision(Message, frozen=True):
    """The outcome, from any node that knows it."""

    outcome: Outcome


class Ask(Message, frozen=True):
    """A request for the outcome."""


class InDoubt(Message, frozen=True):
    """The response of a node that has voted yes and does not know the outcome."""

    has_restarted: bool


class Move(Message, frozen=True):
    """Three-phase commit: enter the sender's phase. From the first coordinator, this is the pre-commit."""

    phase: Doubt


class Moved(Message, frozen=True):
    """The response to `Move`."""


class Entered(Record, frozen=True):
    """The phase of this node."""

    phase: Phase


class Decided(Output, frozen=True):
    """Commit or undo the local work, and release its locks. A restart may repeat this output."""

    outcome: Outcome


class Blocked(Output, frozen=True):
    """No reachable node knows the outcome, so the locks must be kept. It is repeated after every timeout."""

    missing: tuple[NodeId, ...]
