"""The arguments of XREAD and XREADGROUP, whose keys have no fixed position."""

from collections.abc import Sequence

from quorate.base.common.numbers import integer, syntax_error
from quorate.base.common.reply import CommandError


class StreamRead:
    """The arguments of XREAD or XREADGROUP."""

    def __init__(self, args: Sequence[bytes]) -> None:
        """Parse them, except for the IDs; raise CommandError if they are invalid."""
        # 0: no limit.
        self.count = 0
        self.block_ms: int | None = None
        self.group: bytes | None = None
        self.consumer = b""
        self.needs_ack = True
        has_group = args[0].upper() == b"XREADGROUP"
        rest = args[self._parse_options(args, has_group=has_group) :]
        if len(rest) % 2:
            raise CommandError(
                "ERR", "Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
            )
        if has_group and self.group is None:
            raise CommandError("ERR", "Missing GROUP option for XREADGROUP")
        self.keys, self.ids = list(rest[: len(rest) // 2]), list(rest[len(rest) // 2 :])

    def _parse_options(self, args: Sequence[bytes], *, has_group: bool) -> int:
        """Return the position of the first key."""
        position = 1
        while position < len(args):
            word = args[position].upper()
            match word, args[position + 1 : position + 3]:
                case b"STREAMS", [_, *_]:
                    return position + 1
                case b"COUNT", [text, *_]:
                    self.count = max(0, integer(text))
                case b"BLOCK", [text, *_]:
                    self.block_ms = integer(text, "timeout is not an integer or out of range")
                    if self.block_ms < 0:
                        raise CommandError("ERR", "timeout is negative")
                case (b"GROUP", [_, _]) | (b"NOACK", _) if not has_group:
                    raise CommandError(
                        "ERR", f"The {word.decode()} option is only supported by XREADGROUP. You called XREAD instead."
                    )
                case b"GROUP", [group, consumer]:
                    self.group, self.consumer = group, consumer
                case b"NOACK", _:
                    self.needs_ack = False
                case _:
                    break
            position += {b"GROUP": 3, b"NOACK": 1}.get(word, 2)
        raise syntax_error()


def stream_read(args: Sequence[bytes]) -> StreamRead | None:
    """Return the arguments of XREAD or XREADGROUP; None if they are invalid."""
    try:
        return StreamRead(args)
    except CommandError:
        return None


def read_keys(args: Sequence[bytes]) -> list[bytes]:
    """Return the keys of XREAD or XREADGROUP."""
    read = stream_read(args)
    return [] if read is None else read.keys
