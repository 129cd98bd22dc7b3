"""The place of a request in a distributed trace. Source: W3C Trace Context, level 2."""

import re
from typing import Final, NamedTuple, Self

STATE_BYTES_MAX: Final = 1_024
_MEMBER_COUNT_MAX: Final = 32
# Later versions may append fields.
_PARENT: Final = r"(?!ff)([0-9a-f]{2})-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})(-[^,]*)?"
_MEMBER: Final = r"[a-z0-9][a-z0-9_*/@-]{0,255}=[ -<>-~]{1,256}"
_SAMPLED, _RANDOM = 1, 2


class TraceContext(NamedTuple):
    """The content of the headers `traceparent` and `tracestate`."""

    trace_id: int
    span_id: int
    flags: int = _SAMPLED
    state: str = ""

    @classmethod
    def parse(cls, parent: bytes, state: bytes = b"") -> Self | None:
        """Return the context, or None if `parent` is invalid. An invalid `state` is dropped."""
        match = re.fullmatch(_PARENT, parent[:STATE_BYTES_MAX].decode("latin-1").strip(" \t"))
        if match is None or (match[1] == "00" and match[5]):
            return None
        return cls(int(match[2], 16), int(match[3], 16), int(match[4], 16) & (_SAMPLED | _RANDOM), _read_state(state))

    @property
    def is_sampled(self) -> bool:
        """Whether the caller records this trace."""
        return bool(self.flags & _SAMPLED)

    def to_headers(self) -> tuple[bytes, bytes]:
        """Return the arguments for `parse`."""
        return b"00-%032x-%016x-%02x" % self[:3], self.state.encode()


def _read_state(state: bytes) -> str:
    if not 0 < len(state) <= STATE_BYTES_MAX:
        return ""
    members = [member for part in state.decode("latin-1").split(",") if (member := part.strip(" \t"))]
    if len(members) > _MEMBER_COUNT_MAX or not all(re.fullmatch(_MEMBER, member) for member in members):
        return ""
    by_key: dict[str, str] = {}
    for member in members:
        by_key.setdefault(member.partition("=")[0], member)
    return ",".join(by_key.values())
