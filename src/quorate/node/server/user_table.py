"""The replicated users: one value in the system database of the first group, changed by compare-and-set."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final, cast

import msgspec

from quorate.base.common.caller import reply_to
from quorate.kernel.errors import Conflict, Overloaded, QuorateError, Refused
from quorate.node.doors.access import Users
from quorate.node.server.config.loader import users_in
from quorate.node.server.node import Node
from quorate.node.server.raft_recovery import SYSTEM_DB
from quorate.node.store import Answer, Command, access, needs_format

USERS_KEY: Final = b"users"
USER_COUNT_MAX: Final = 1_000
_CATCH_UP_S: Final = 0.25
_ATTEMPT_COUNT_MAX: Final = 20
_GET: Final = [b"QUORATE.GET", USERS_KEY]
_TABLES: Final = msgspec.json.Decoder(dict[str, list[str]])


def users_of(node: Node) -> Users:
    """Return the users of a node, at first only those of its configuration."""
    config = node.config
    areas = [
        access.Area(
            name,
            (one.database or 0) if one.is_selectable else -1,
            one.prefix.encode(),
            one.kind == "raft" or one.move_in,
        )
        for name, one in sorted(config.keyspaces.items())
    ]
    return Users(node.env, users_in(config), areas)


class UserTable:
    """Keeps `Users` equal to the applied state. Implements `Table`."""

    def __init__(self, node: Node, users: Users) -> None:
        self._node, self._users = node, users
        self._data: bytes | None = None
        self._updating = asyncio.Lock()
        self._load()
        node.on_look.append(self._look)

    def _load(self) -> bool:
        data = cast("bytes | None", self._node.members.query([b"GET", USERS_KEY]))
        if is_new := data != self._data:
            self._data = data
            self._users.replace(_TABLES.decode(data or b"{}"))
        return is_new

    def _look(self) -> None:
        if not self._node.is_stopped and self._load():
            # Without a checkpoint, a node that restarts and finds no quorum would accept deleted users again.
            self._node.admin(b"SNAPSHOT", [], Answer())

    async def _read(self) -> tuple[bytes | None, int]:
        data, version = await reply_to(self._node.first.group.read, Command(SYSTEM_DB, _GET))
        return data, version

    async def catch_up(self) -> None:
        """Wait briefly for the changes that were acknowledged before. Raise Overloaded while the node rejoins."""
        if not self._node.context.has_caught_up():  # a client would take a refused login for a wrong password
            raise Overloaded("this node is getting its data back, and does not know the users yet; use another node")
        if self._data is None and self._node.links.origin().cluster_id is None:  # it may have lost its disk
            raise Overloaded("this node belongs to no cluster yet, and does not know the users; use another node")
        if self._node.first.group.leader is not None:
            with suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(_CATCH_UP_S):
                    await self._read()
        self._look()

    async def update(self, edit: Callable[[dict[str, list[str]]], None]) -> None:
        """Change the rules of users atomically."""
        if self._node.formats.current < 2:
            raise Refused(needs_format("changing users", 2).text)
        async with self._updating:
            for _ in range(_ATTEMPT_COUNT_MAX):
                data, version = await self._read()
                edit(table := _TABLES.decode(data or b"{}"))
                if len(table) > USER_COUNT_MAX:
                    raise Refused(f"a cluster may have {USER_COUNT_MAX:,} users; delete some")
                with suppress(Conflict):
                    put = [b"QUORATE.PUT", USERS_KEY, msgspec.json.encode(table), b"VERSION", b"%d" % version]
                    await self._node.members.run(put)
                    self._look()
                    return
        raise Conflict("other clients kept changing users; nothing was done")
