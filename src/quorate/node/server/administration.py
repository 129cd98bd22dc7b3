"""Administration: runs the commands of administrators, which take longer than a turn of the event loop."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from quorate.kernel import GroupId, NodeId
from quorate.kernel.errors import QuorateError, Refused
from quorate.node.server.config import Config
from quorate.node.server.healing import Replacements
from quorate.node.server.long_control import LongControl
from quorate.node.server.members import Members
from quorate.node.server.part import KeyspacePart, Part
from quorate.node.server.postgresql import PostgresqlCommands
from quorate.node.server.raft_part import Replica
from quorate.node.server.restored_copy import run_restored
from quorate.node.server.status import describe_members
from quorate.node.store import OK, Caller, Reply, ReplyError

_HELP: Final = (
    "known are MEMBERS, ADD id peer-address redis-address, EDGE id peer-address, REMOVE id, TRANSFER id, SNAPSHOT, "
    "REPAIR keyspace [timeout-ms], ABSORB keyspace rule [key piece-count piece ...]"
)


class Administration:
    """Runs administrative commands on one node."""

    back_up: Callable[[list[bytes]], Awaitable[Reply]]
    replacements: Replacements
    move: Callable[[list[bytes]], Awaitable[Reply]]

    def __init__(
        self,
        config: Config,
        members: Members,
        parts: Mapping[GroupId, Part],
        keyspaces: Mapping[str, KeyspacePart],
        replicas: Mapping[GroupId, Replica],
    ) -> None:
        self.long_control = LongControl(replicas)
        self.postgresql = PostgresqlCommands(members)
        # Commands without arguments that need no leader, by name.
        self.actions: dict[bytes, Callable[[], Awaitable[Reply]]] = {}
        self._config = config
        self._members = members
        self._parts = parts
        self._keyspaces = keyspaces
        self._tasks: dict[asyncio.Task[None], None] = {}

    def begin(self, name: bytes, args: list[bytes], caller: Caller) -> None:
        """Start a command (see `run`). The caller gets the reply later."""
        task = self._members.first.context.env.background.spawn(self._answer(name, args, caller), name="admin")
        self._tasks[task] = None
        task.add_done_callback(lambda done: self._tasks.pop(done, None))

    async def stop(self) -> None:
        """Cancel the commands in progress, and answer their callers."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _answer(self, name: bytes, args: list[bytes], caller: Caller) -> None:
        reply: Reply = ReplyError("TIMEDOUT", "internal error; the command may have taken effect. See the node's log")
        try:
            reply = await self.run(name, args)
        except QuorateError as cause:
            reply = ReplyError(cause.code, str(cause))
        except ValueError, IndexError:
            reply = ReplyError("ERR", _HELP)
        except asyncio.CancelledError:
            reply = ReplyError("STOPPED", "the node stopped while the command was in progress")
        except OSError as cause:
            reply = ReplyError("ERR", str(cause))
        finally:
            caller.complete(reply)
            caller.flush()

    async def run(self, name: bytes, args: list[bytes]) -> Reply:
        """Run a command and return its reply.

        Any node accepts MEMBERS, SNAPSHOT, REPAIR and ABSORB. Changes of members, MOVE and TRANSFER need the leader.

        Raises:
            DefiniteError: Refused, with the reason; NOTLEADER names the leader.
            IndefiniteError: The command may still take effect.
        """
        match name:
            case b"MEMBERS":
                return describe_members(self._members)
            case b"DRAIN" | b"FINALIZE" | b"PROBE" | b"RELOAD" | b"RESTART" | b"SETTLE" | b"TESTALERT":
                if name not in self.actions:
                    raise Refused(f"this kind of node does not support {name.decode()}")
                if name == b"RESTART" and args != [b"FORCE"]:
                    self._members.check_restart()
                return await self.actions[name]()
            case b"CHECK":
                return await self.actions[name]() if name in self.actions else OK  # a node may have no file
            case b"REPAIR" | b"ABSORB":
                return await self._keyspace(args[0].decode(errors="replace"), name).administer(name, args[1:])
            case b"KILL":
                return await self.long_control.kill(only_scripts=args == [b"SCRIPTS"])
            case b"KEEP":
                return await self.long_control.keep(args)
            case b"BACKUP":
                return await self.back_up(args)
            case b"RESTORED":
                return await run_restored(self._members, args)
            case b"POSTGRESQL":
                return await self.postgresql.run(args)
            case b"SNAPSHOT":
                for part in self._parts.values():
                    await part.checkpoint()
                return OK
            # Before the check of leadership, because clients retry NOTLEADER.
            case b"ADD" | b"EDGE" | b"REMOVE":
                self._members.require_changeable()
            case b"SPARE" | b"REPLACE" if self._config.design.name != "raft":
                self._members.require_changeable()
                raise Refused(f"{self._config.design.name} has no spares; use `members remove` and `members add`")
            case b"TRANSFER" if not self._members.first.machine.HAS_LEADER:
                raise Refused(f"{self._config.design.name} cannot transfer leadership; every node accepts writes")
        self._members.require_leadership()
        match name:
            case b"MOVE":
                return await self.move(args)
            case b"TRANSFER":
                await self._members.transfer(NodeId(int(args[0])))
            case b"ADD" | b"SPARE":
                await self._members.add(
                    NodeId(int(args[0])), args[1].decode(), args[2].decode(), is_spare=name != b"ADD"
                )
            case b"REPLACE":
                newcomer = (NodeId(int(args[1])), args[2].decode(), args[3].decode()) if len(args) > 2 else None
                is_forced = args[-1].upper() == b"FORCE"
                return await self.replacements.replace(NodeId(int(args[0])), newcomer, is_forced=is_forced)
            case b"EDGE":
                await self._members.add_edge(NodeId(int(args[0])), args[1].decode())
            case b"REMOVE":
                await self._members.remove(NodeId(int(args[0])), is_forced=args[1:] == [b"FORCE"])
            case _:
                raise Refused(_HELP)
        return OK

    def _keyspace(self, name: str, command: bytes) -> KeyspacePart:
        """Return the part that holds a keyspace. Raise Refused if there is no such keyspace, or it is on Raft."""
        if name not in self._config.keyspaces:
            raise Refused(f"there is no keyspace {name!r}")
        if name not in self._keyspaces:
            raise Refused(
                f"keyspace {name} is on Raft, which keeps its copies equal; {command.decode().lower()} applies only to "
                "leaderless keyspaces"
            )
        return self._keyspaces[name]
