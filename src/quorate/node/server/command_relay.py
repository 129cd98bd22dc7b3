"""Passes the subcommands of one administrative command to any member, over the links between nodes."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar, Final

from quorate.base.env import Env
from quorate.kernel import Codec, NodeId
from quorate.kernel.errors import QuorateError, Unreachable, from_code
from quorate.node.replication import Kind, Links
from quorate.node.store import Reply

# A token with the arguments; and with the code of an error, or none, and its text or the reply.
_REQUESTS: Final[Codec[tuple[int, list[bytes]]]] = Codec(tuple[int, list[bytes]])
_REPLIES: Final[Codec[tuple[int, str, bytes | int]]] = Codec(tuple[int, str, bytes | int])


async def outcome_of(work: Awaitable[Reply]) -> tuple[str, bytes | int]:
    """Return the reply to a subcommand, or the code and text of its error."""
    try:
        reply = await work
    except (QuorateError, OSError) as cause:
        return getattr(cause, "code", Unreachable.code), str(cause).encode()
    return "", reply if isinstance(reply, bytes | int) else b""


def reply_in(code: str, data: Any) -> Any:
    """Undo `outcome_of`."""
    if code:
        raise from_code(code, data.decode())
    return data


class CommandRelay:
    """The part of one node. `run` executes a subcommand on it."""

    # The frames, and the name of the work in the log.
    REQUEST: ClassVar[Kind]
    REPLY: ClassVar[Kind]
    WORK: ClassVar[str]

    def __init__(self, env: Env, links: Links, run: Callable[[list[bytes]], Awaitable[Reply]]) -> None:
        self.env, self._links, self._run = env, links, run
        self._waiting: dict[int, asyncio.Future[tuple[str, bytes | int]]] = {}
        links.on_frame(self.REQUEST, self._on_request)
        links.on_frame(self.REPLY, self._on_reply)

    async def ask(self, node: int, args: list[bytes], timeout_s: float) -> Any:
        """Return the reply of a node, or raise its error."""
        try:
            async with asyncio.timeout(timeout_s):
                if node != self.env.node:
                    return reply_in(*await self._ask_peer(NodeId(node), args))
                # In a task of its own, because a checkpoint must not be cancelled.
                task = self.env.background.spawn(outcome_of(self._run(args)), self.WORK)
                return reply_in(*await asyncio.shield(task))
        except TimeoutError:
            raise Unreachable(f"node {node} did not answer within {timeout_s:g} s") from None

    async def _ask_peer(self, node: NodeId, args: list[bytes]) -> tuple[str, bytes | int]:
        links, token = self._links, self.env.rng.getrandbits(62)
        answer = self._waiting[token] = asyncio.Future[tuple[str, bytes | int]]()
        try:
            is_sent = links.send(node, self.REQUEST, _REQUESTS.encode((token, args)))
            while is_sent and links.is_up(node) and not answer.done():
                await asyncio.wait([answer], timeout=0.5)
        finally:
            del self._waiting[token]
        if not answer.done():
            raise Unreachable(f"node {node} is not reachable")
        result: tuple[str, bytes | int] = answer.result()
        return result

    def _on_request(self, sender: NodeId, payload: bytes) -> None:
        async def answer(token: int, args: list[bytes]) -> None:
            self._links.send(sender, self.REPLY, _REPLIES.encode((token, *await outcome_of(self._run(args)))))

        self.env.background.spawn(answer(*_REQUESTS.decode(payload)), self.WORK)

    def _on_reply(self, _sender: NodeId, payload: bytes) -> None:
        token, code, data = _REPLIES.decode(payload)
        if (answer := self._waiting.get(token)) is not None and not answer.done():
            answer.set_result((code, data))
