"""The parts of a joint commit: what they write, and which of them the ranges must prepare as one."""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import permutations
from typing import Final

from quorate.kernel import marks
from quorate.kernel.errors import UsageError
from quorate.node.server.part import Share
from quorate.node.server.ranges.clients import Clients
from quorate.node.store import OK, Reply, range_calls
from quorate.protocols.transactions import (
    EXPIRING,
    RESERVED,
    STRING,
    Commit,
    Coordinator,
    Keys,
    Rows,
    joined_spans,
)

NO_ID: Final = bytes(16)
"""Each attempt to prepare a commit gives it a new id."""
# The commands whose effect and reply do not depend on the old value, if they have no options.
_BLIND: Final[dict[bytes, Reply]] = {b"SET": OK, b"QUORATE.PUT": range_calls.UNCOMMITTED}
# Far below all limits, which the handlers of the commands check.
_BLIND_BYTES_MAX: Final = 64 << 10


@dataclass(slots=True, eq=False)
class Part:
    """A share in ranges, and its current attempt."""

    clients: Clients
    share: Share
    # The commands to run; None if the client has sent a complete commit.
    call: range_calls.Call | None
    commit: Commit
    is_claimed: bool = False
    # Whether its commands add no data.
    is_cleanup: bool = False
    replies: list[Reply] = field(default_factory=list)

    @property
    def keys(self) -> list[bytes]:
        """The keys on which it takes turns with other requests: not those that it only compares."""
        return list(self.commit.writes) if self.call is None else self.call.keys[len(self.call.watches or ()) :]

    def maybe_write_blindly(self, read_copy: Callable[[list[bytes]], Rows | None]) -> bool:
        """Make the commit of a call that only sets strings, without a request; return whether that was possible.

        A copy on this node may be behind. That is safe, because the ranges compare the keys with the time of the read.
        """
        call = self.call
        assert call is not None, "a commit has no commands"
        watches, commands = call.watches or [], call.commands
        if not commands or any(len(args) != 3 or args[0] not in _BLIND for args in commands):
            return False
        if sum([len(args[2]) for args in commands]) > _BLIND_BYTES_MAX:
            return False
        watched = call.keys[: len(watches)]
        compared = sorted(set(watched))
        if (read := read_copy(compared) if compared else Rows(0, [])) is None:
            return False
        versions = {key: time if value else 0 for key, time, value in read.rows if (value or b"")[:1] != EXPIRING}
        if any(versions.get(key) != watch.version for key, watch in zip(watched, watches, strict=True)):
            return False
        writes = {key: STRING + args[2] for key, args in zip(call.keys[len(watches) :], commands, strict=True)}
        self.commit = Commit(NO_ID, read.at, Keys(compared), dict(writes), self.commit.owner)
        self.replies = [_BLIND[args[0]] for args in commands]
        return True


@dataclass(slots=True)
class Unit:
    """Parts of one keyspace that are prepared as one transaction."""

    parts: list[Part]
    commit: Commit
    # Set while it is prepared.
    coordinator: Coordinator | None = None

    @property
    def clients(self) -> Clients:
        """Those of its keyspace."""
        return self.parts[0].clients


def units_of(parts: list[Part]) -> list[Unit]:
    """Return the transactions to prepare. Raise UsageError.

    Parts stay apart if they can, because a unit compares all its keys with the time of its oldest read.
    """
    by_keyspace: dict[str, list[Part]] = {}
    for part in parts:
        if part.commit.writes or part.commit.compared:
            by_keyspace.setdefault(part.share.keyspace, []).append(part)
    units = []
    for own in by_keyspace.values():
        pairs = list(permutations(own, 2))
        for writer, user in pairs:
            _require_apart(writer, user)
        if any(_is_in_span(writer.commit, user.commit.compared) for writer, user in pairs):
            marks.hit("ranges: parts of a joint commit were prepared as one")
            units.append(Unit(own, _merged([part.commit for part in own])))
        else:
            units += [Unit([part], part.commit) for part in own]
    return units


def _require_apart(writer: Part, user: Part) -> None:
    """Refuse parts that would not see each other's write of a key, or that have no order."""
    used = {*user.commit.writes, *user.commit.compared.points}
    if (key := next((key for key in writer.commit.writes if key in used), None)) is not None:
        raise UsageError(
            f"the transaction uses the key {key[:100]!r} of keyspace {user.share.keyspace} both with its prefix and "
            "through tx_in() or SQL; use one of them. Nothing was applied"
        )


def _is_in_span(writer: Commit, compared: Keys) -> bool:
    """Return whether a commit may write into a span, also with the entries of an index. It would wait for that lock."""
    if not compared.spans or not writer.writes:
        return False
    return compared.spans[-1][1] > RESERVED or any(key in compared for key in writer.writes)


def _merged(commits: list[Commit]) -> Commit:
    points = sorted({key for one in commits for key in one.compared.points})
    compared = Keys(points, joined_spans([span for one in commits for span in one.compared.spans]))
    writes = {key: value for one in commits for key, value in one.writes.items()}
    owner = next((one.owner for one in commits if one.owner), b"")
    return Commit(NO_ID, min(one.since for one in commits if one.compared), compared, writes, owner)
