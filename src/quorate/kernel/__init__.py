"""Shared by all layers: ids, time, errors, events, effects, machines and their shell, codecs, marks, seeds."""

from typing import TYPE_CHECKING

from quorate.kernel.exports import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.kernel import errors, marks
    from quorate.kernel.caller import Caller
    from quorate.kernel.codec import FORMAT, Codec, Malformed
    from quorate.kernel.effects import CancelTimer, Deliver, Effect, Persist, Send, SetTimer
    from quorate.kernel.envelope import (
        BadContent,
        Damaged,
        Envelope,
        ForeignBytes,
        Truncated,
        Undecodable,
        UnknownVersion,
        seal,
        unseal,
    )
    from quorate.kernel.events import (
        Call,
        Called,
        Event,
        Message,
        Output,
        Persisted,
        Received,
        Record,
        Started,
        TimerFired,
    )
    from quorate.kernel.hashing import (
        HASH_COUNT,
        BadKey,
        Key,
        hash_array,
        hash_key,
        hash_list,
        is_array,
        mix64,
        mix_array,
    )
    from quorate.kernel.ids import GroupId, LogIndex, NodeId, RequestKey
    from quorate.kernel.machine import Machine
    from quorate.kernel.outbox import Outbox
    from quorate.kernel.seeds import Seeds
    from quorate.kernel.shell import Shell
    from quorate.kernel.text import BYTE_ORDER_MARK, BadText, decode_text
    from quorate.kernel.time import (
        MICROSECOND,
        MILLISECOND,
        SECOND,
        Duration,
        Instant,
        TimeSpan,
        later,
        milliseconds,
        parse_span,
        seconds,
    )

__all__ = [
    "BYTE_ORDER_MARK",
    "FORMAT",
    "HASH_COUNT",
    "MICROSECOND",
    "MILLISECOND",
    "SECOND",
    "BadContent",
    "BadKey",
    "BadText",
    "Call",
    "Called",
    "Caller",
    "CancelTimer",
    "Codec",
    "Damaged",
    "Deliver",
    "Duration",
    "Effect",
    "Envelope",
    "Event",
    "ForeignBytes",
    "GroupId",
    "Instant",
    "Key",
    "LogIndex",
    "Machine",
    "Malformed",
    "Message",
    "NodeId",
    "Outbox",
    "Output",
    "Persist",
    "Persisted",
    "Received",
    "Record",
    "RequestKey",
    "Seeds",
    "Send",
    "SetTimer",
    "Shell",
    "Started",
    "TimeSpan",
    "TimerFired",
    "Truncated",
    "Undecodable",
    "UnknownVersion",
    "decode_text",
    "errors",
    "hash_array",
    "hash_key",
    "hash_list",
    "is_array",
    "later",
    "marks",
    "maybe_defer_imports",
    "milliseconds",
    "mix64",
    "mix_array",
    "parse_span",
    "seal",
    "seconds",
    "unseal",
]
