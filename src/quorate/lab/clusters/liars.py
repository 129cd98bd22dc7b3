"""Byzantine nodes for any ordered protocol: a wrapper that runs the correct machine and misuses it.

To equivocate, a liar runs two copies of its machine with the same keys, and shows each to a part of the honest nodes.
Liars collude: their first copies talk to each other, and so do their second ones. A liar has no disk, so it also
forgets its promises when it restarts.

Source      Bano et al. 2021, "Twins: BFT Systems Made Robust".
"""

import pickle
from collections import deque
from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from quorate.base.crypto import Signed, Signer, SimulatedKeys
from quorate.kernel import (
    Call,
    Called,
    CancelTimer,
    Deliver,
    Event,
    Machine,
    Malformed,
    Message,
    NodeId,
    Persist,
    Persisted,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from quorate.kernel.errors import UsageError
from quorate.protocols.ordering import Propose, Replicator, RoleChanged

LIES: Final = ("equivocation", "silence", "replay", "forgery", "garbage")
_REPLAY_COUNT_MAX: Final = 100
# The share of messages that are replayed, forged or changed.
_SHARE: Final = 0.3


class Lie(Call, frozen=True):
    """Tells a liar how to behave from now on."""

    kinds: tuple[str, ...] = ()
    # The honest nodes that see the second copy; with silence, they get no messages.
    victims: tuple[NodeId, ...] = ()
    seed: int = 0


class Whisper(Message, frozen=True):
    """A message between the matching copies of two liars."""

    copy: int
    message: Message


class _Copy(msgspec.Struct):
    machine: Replicator
    timers: set[str] = set()
    persisted_count: int = 0


def choose_liars(node_count: int, count: int) -> tuple[NodeId, ...]:
    """Return the first nodes, which most protocols prefer as leaders. Raise UsageError if too few are honest."""
    if count and count > node_count - 2:
        raise UsageError(f"--liars must leave two honest nodes to compare, got {count} of {node_count}; add --nodes")
    return tuple(map(NodeId, range(1, count + 1)))


class Liar(Machine):
    """A Byzantine node. It reports its role to its host, but delivers no entries."""

    def __init__(self, machine: Replicator, liars: tuple[NodeId, ...], lie: Lie) -> None:
        super().__init__()
        self._liars = liars
        self._copies = [_Copy(machine)]
        self._old: deque[Message] = deque(maxlen=_REPLAY_COUNT_MAX)
        self._signer = Signer(machine.node, (), SimulatedKeys(machine.node))
        self._begin(lie)

    def __getattr__(self, name: str) -> Any:
        """Return a public attribute of the first copy, such as its role."""
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._copies[0].machine, name)

    def _begin(self, lie: Lie) -> None:
        self._lie, self._seed = lie, lie.seed
        ahead = max(self._copies, key=lambda copy: copy.machine.commit_index)
        self._copies = [ahead, pickle.loads(pickle.dumps(ahead))] if "equivocation" in lie.kinds else [ahead]

    def _copy_for(self, node: NodeId) -> int:
        return len(self._copies) - 1 if node in self._lie.victims else 0

    def _on_event(self, event: Event) -> None:
        match event:
            case Called(Lie() as lie):
                self._begin(lie)
            case Received(sender, Whisper(number, message)):
                self._run(number % len(self._copies), Received(sender, message))
            case Received(sender, message):
                if "replay" in self._lie.kinds:
                    self._old.append(message)
                self._run(self._copy_for(sender), event)
            case Called(Propose(payloads, token, origin)):
                for number in range(len(self._copies)):
                    self._run(number, Called(Propose(tuple(one + b"'" * number for one in payloads), token, origin)))
            case TimerFired(timer):
                for number, copy in enumerate(self._copies):
                    if timer in copy.timers:
                        copy.timers.remove(timer)
                        self._run(number, event)
            case _:
                for number in range(len(self._copies)):
                    self._run(number, event)

    def _run(self, number: int, event: Event) -> None:
        copy = self._copies[number]
        persisted_count = copy.persisted_count
        try:
            effects = copy.machine.step(event, now=self.now)
        except AssertionError, LookupError:  # it may get answers to messages that it never sent
            effects, copy.machine._effects = copy.machine._effects, []
        for effect in effects:
            match effect:
                case Send(to, message) if to in self._liars:
                    self._emit(Send(to, Whisper(number, message)))
                case Send(to, message) if self._copy_for(to) == number:
                    self._tell(to, message)
                case SetTimer(timer):
                    copy.timers.add(timer)
                    self._emit(effect)
                case CancelTimer(timer):
                    copy.timers.discard(timer)
                case Persist():
                    copy.persisted_count += 1
                case Deliver(RoleChanged()) if number == 0:
                    self._emit(effect)
        if copy.persisted_count > persisted_count:
            self._run(number, Persisted(copy.persisted_count))

    def _tell(self, to: NodeId, message: Message) -> None:
        kinds, messages = self._lie.kinds, [message]
        if "silence" in kinds and to in self._lie.victims:
            return
        if not {"replay", "forgery", "garbage"}.isdisjoint(kinds):
            self._seed += 1
            rng = Random(self._seed)
            if "garbage" in kinds and rng.random() < _SHARE:
                messages.insert(0, self._garbled(message, rng))
            if "forgery" in kinds and isinstance(message, Signed):
                messages += [replace(message, signer=node) for node in self.configuration.members]
            elif "forgery" in kinds and rng.random() < _SHARE:
                messages = [self._garbled(message, rng)]
            if "replay" in kinds and rng.random() < _SHARE:
                self._old.append(message)
                messages.append(rng.choice(self._old))
        for one in messages:
            with suppress(Malformed, OverflowError):  # the receiver's host would drop it
                self._emit(Send(to, self.MESSAGES.decode(self.MESSAGES.encode(one))))

    def _garbled(self, value: Any, rng: Random) -> Any:
        """Return a value with one part changed. This node's own signatures are made again, so they are valid."""
        match value:
            case Signed(statement, signer) if signer == self.node:
                return self._signer.sign(self._garbled(statement, rng))
            case msgspec.Struct() if value.__struct_fields__:
                name = rng.choice(value.__struct_fields__)
                return replace(value, **{name: self._garbled(getattr(value, name), rng)})
            case tuple() if value:
                place = rng.randrange(len(value))
                changed = (*value[:place], self._garbled(value[place], rng), *value[place + 1 :])
                return rng.choice([changed, changed, changed, value[:place], value[place : place + 1] * len(value)])
            case bool() | None:
                return not value
            case int():
                return rng.choice([0, value - 1, value + 1, value + 1, value + 2, 2**62])
            case bytes():
                return rng.choice([b"", value[::-1], value[:-1] + b"\xc1"])
        return value
