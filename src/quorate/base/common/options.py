"""QUORATE.DO and QUORATE.ASK: run one command with options for consistency, sessions and timeouts.

    QUORATE.DO  [option value ...] command [arg ...]     commands that write
    QUORATE.ASK [option value ...] command [arg ...]     commands that read

KEYSPACE name      the keyspace; keys then have no prefix. Default: chosen by the database and the key.
LEVEL word         how many replicas must answer this command.
READ word          level if LEVEL is not given and the command reads; WRITE word: if it writes.
CONTEXT token      what the client has read of the key: the write replaces exactly that.
ATLEAST token      what the reply must include; may be repeated.
NOTE bytes         stored with the value and returned with it.
TIMEOUT ms         when to give up.
TOKEN              takes no value: the reply becomes [reply, token, notes].
"""

from typing import Final

import msgspec

from quorate.base.common.numbers import integer
from quorate.base.common.reply import CommandError, ReplyError
from quorate.kernel import Duration, milliseconds

DO: Final = b"QUORATE.DO"
ASK: Final = b"QUORATE.ASK"
WRAPPERS: Final = (DO, ASK)
# Options with a value.
_NAMES: Final = (b"KEYSPACE", b"LEVEL", b"READ", b"WRITE", b"CONTEXT", b"ATLEAST", b"NOTE", b"TIMEOUT")
_TIMEOUT_MS_MAX: Final = 3_600_000
_AT_LEAST_COUNT_MAX: Final = 16


class Options(msgspec.Struct, gc=False):
    """Options of one command; empty ones use the default of the keyspace."""

    keyspace: str = ""
    level: str = ""
    # Defaults of the connection, used if `level` is empty; ignored on Raft.
    read_level: str = ""
    write_level: str = ""
    context: bytes = b""
    at_least: tuple[bytes, ...] = ()
    note: bytes = b""
    timeout: Duration = Duration(0)
    wants_token: bool = False

    @property
    def is_plain(self) -> bool:
        """Whether no option is set that only leaderless keyspaces support."""
        return not (self.level or self.context or self.at_least or self.note or self.wants_token)


PLAIN: Final = Options()


def level_of(text: bytes) -> str | None:
    """Return a level in the form that requests use; None if it is not valid."""
    word = text.decode("latin-1").upper()
    is_count = word.isascii() and word.isdigit() and len(word) < 4 and int(word) > 0
    return word if word in LEVELS or is_count else None


def _checked_level(text: bytes) -> str:
    level = level_of(text)
    if level is None:
        raise CommandError("ERR", f"level must be a number of replicas or one of {', '.join(LEVELS)}")
    return level


def unwrap(args: list[bytes]) -> tuple[Options, list[bytes]] | ReplyError:
    """Return the options and the wrapped command, with its name in upper case; or an error if it is not valid.

    Complexity: O(options).
    """
    try:
        return _unwrap(args)
    except CommandError as error:
        return error.reply


def _unwrap(args: list[bytes]) -> tuple[Options, list[bytes]]:
    options, place = Options(), 1
    while place < len(args):
        word = args[place].upper()
        if word == b"TOKEN":
            options.wants_token = True
            place += 1
            continue
        if word not in _NAMES:
            command = [word, *args[place + 1 :]]
            if word in WRAPPERS:
                raise CommandError("UNSUPPORTED", "options cannot be nested")
            return options, command
        if place + 1 == len(args):
            raise CommandError("ERR", f"option {word.decode()} has no value")
        _set(options, word, args[place + 1])
        place += 2
    raise CommandError("ERR", "a command must follow the options")


def _set(options: Options, name: bytes, value: bytes) -> None:
    match name:
        case b"KEYSPACE":
            options.keyspace = value.decode("utf-8", "replace")
        case b"LEVEL":
            options.level = _checked_level(value)
        case b"READ":
            options.read_level = _checked_level(value)
        case b"WRITE":
            options.write_level = _checked_level(value)
        case b"CONTEXT":
            options.context = value
        case b"ATLEAST":
            if len(options.at_least) == _AT_LEAST_COUNT_MAX:
                raise CommandError("ERR", f"ATLEAST may be given at most {_AT_LEAST_COUNT_MAX} times")
            options.at_least = (*options.at_least, value)
        case b"NOTE":
            options.note = value
        case _:
            span_ms = integer(value)
            if not 1 <= span_ms <= _TIMEOUT_MS_MAX:
                raise CommandError("ERR", f"TIMEOUT must be between 1 and {_TIMEOUT_MS_MAX} ms, got {span_ms}")
            options.timeout = milliseconds(span_ms)


LEVELS: Final = (
    # Fire and forget: answered at once, without any guarantee.
    "NONE",
    # A hint on any node is enough (writes only).
    "ANY",
    "ONE",
    "TWO",
    "THREE",
    "QUORUM",
    "ALL",
    "LOCAL_ONE",
    "LOCAL_QUORUM",
    "EACH_QUORUM",
)
"""Consistency levels: how many replicas must acknowledge. The names are Cassandra's, plus NONE."""
