"""Scripts in ranges. A gateway reads the keys in KEYS, runs the script on them, and runs it again after a conflict."""

from collections.abc import Iterable, Iterator
from typing import Final

from quorate.base.common.reply import ReplyError, printable
from quorate.node.store.access.scopes import opened
from quorate.node.store.command import COMMANDS, Where, keys_of
from quorate.node.store.lua.host import sha1_hex

FORMAT: Final = 3
_CALLS_OF_PORT: Final = (b"TIME", b"PING", b"ECHO")


def is_script(args: list[bytes]) -> bool:
    """Return whether a command runs a script."""
    return args[0].startswith(b"EVAL")


def scripts_in(commands: Iterable[list[bytes]]) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield the name of each script that needs the cache of the cluster, and its source if the call has it."""
    for args in commands:
        if is_script(args) and len(args) > 2:
            name, script, *_ = opened(args, FORMAT)[0] if args[0].startswith(b"EVAL.AS") else args
            if b"SHA" in name:
                yield script[:41].lower(), None
            elif not name.endswith(b"_RO"):
                yield sha1_hex(script), script


class DeclaredKeys:
    """Limits a script to its KEYS, and to commands that can be repeated."""

    def __init__(self, keyspace: str, args: list[bytes]) -> None:
        self.keyspace = keyspace
        self._keys = frozenset(keys_of(COMMANDS[args[0]], args))

    def refusal(self, args: list[bytes]) -> ReplyError | None:
        """Return why the script cannot make a call."""
        spec, place = COMMANDS.get(args[0]), f"a script in keyspace {self.keyspace} (ranges)"
        if args[0] in _CALLS_OF_PORT or (spec is not None and not spec.accepts(len(args))):
            return None
        keys = keys_of(spec, args) if spec is not None and Where.RANGES in spec.works_in else []
        has_pattern = args[0].startswith(b"SORT") and any(b"*" in word for word in args[2:])
        if not keys or has_pattern or (args[0] == b"COPY" and b"DB" in map(bytes.upper, args[3:])):
            return ReplyError(
                "UNSUPPORTED", f"{place} cannot run this call of {printable(args[0])}; use it outside the script"
            )
        if (key := next((key for key in keys if key not in self._keys), None)) is not None:
            return ReplyError("CROSSKEYSPACE", f"{place} can use only its KEYS; add '{printable(key)}' to them")
        return None
