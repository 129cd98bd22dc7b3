"""Common interface of all replicated types: mergeable state, mutators that return deltas, encoding.

The states of a type form a join semilattice: `merge` is the least upper bound, so it is commutative, associative and
idempotent. Replicas that received the same changes are therefore equal, in whatever order and however often they
received them. A mutator changes the state and returns a *delta*, a small state that other replicas merge (delta-state).
The full state is the largest delta (state-based). A delta sent once over a causal channel is an operation
(operation-based, see `delivery`).

Source: Shapiro et al. 2011, "Conflict-free replicated data types"; Almeida, Shoker, Baquero 2018 (deltas).
"""

from abc import ABC, abstractmethod
from typing import Annotated, ClassVar, Final, Generic, Self, TypeAlias, TypeVar

import msgspec

from quorate.clocks import ACTOR_MAX, checked_actor
from quorate.kernel import BadContent, errors

Element: TypeAlias = int | str | bytes
"""An element of a set or a key of a map. Equal elements have equal encodings."""

Actor: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=ACTOR_MAX)]
Count: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=ACTOR_MAX)]
"""Integer types for decoding, limited to their valid ranges."""

D = TypeVar("D")
INT64_MIN: Final = -(2**63)
UINT64_MAX: Final = 2**64 - 1


class NoActor(errors.UsageError):
    """A value without an actor (a delta or a decoded state) cannot be changed; use `copy(actor=...)`."""

    code = "NOACTOR"


class WrongCRDT(errors.UsageError):
    """Values of different types cannot be merged; nothing changed."""

    code = "WRONGCRDT"


class BadElement(errors.UsageError):
    """An element or key is not a string, bytes or a 64-bit integer."""

    code = "BADELEMENT"


class BadValue(errors.UsageError):
    """A value is not plain data: None, bool, 64-bit int, float, str, bytes, or lists and dicts of them."""

    code = "BADVALUE"


class BadAmount(errors.UsageError):
    """An amount is not an integer in the allowed range."""

    code = "BADAMOUNT"


class NotPresent(errors.UsageError):
    """An element to remove is absent, and no context was given."""

    code = "NOTPRESENT"


class CRDT(ABC, Generic[D]):
    """A replicated value; `D` is the type of its deltas (the type itself, except for lists).

    Only an object with an actor can be changed. Each actor must belong to a single replica, and must not be reused
    after this replica lost state. Equality compares states, not actors.
    """

    kind: ClassVar[str]
    __hash__ = None  # type: ignore[assignment]  # mutable

    def __init__(self, *, actor: int | None = None) -> None:
        self.actor = None if actor is None else checked_actor(actor)

    def merge(self, other: Self) -> None:
        """Merge the state of another replica. Complexity: O(size of the other state).

        Raises:
            WrongCRDT: the other value has another type; nothing changed.
        """
        self.apply(other)  # type: ignore[arg-type]  # a state is the largest delta; lists override this method

    @abstractmethod
    def apply(self, delta: D) -> None:
        """Merge a delta from another replica; repetition and any order are harmless."""

    @abstractmethod
    def delta(self, since: Self) -> D:
        """Return the changes that another state lacks: a small delta that brings it up to date."""

    @abstractmethod
    def to_bytes(self) -> bytes:
        """Return the value in an envelope; equal states have equal bytes."""

    @classmethod
    @abstractmethod
    def from_bytes(cls, data: bytes, *, actor: int | None = None) -> Self:
        """Return the value in an envelope; raise a subclass of `Undecodable` for other bytes."""

    def copy(self, *, actor: int | None = None) -> Self:
        """Return an independent copy of the state with its own actor. Complexity: O(size)."""
        return type(self).from_bytes(self.to_bytes(), actor=actor)

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and isinstance(other, CRDT) and self.to_bytes() == other.to_bytes()

    def __reduce__(self) -> tuple[object, ...]:
        return _unpickle, (type(self), self.to_bytes(), self.actor)

    def _actor(self) -> int:
        if self.actor is None:
            raise NoActor(f"a {self.kind} without an actor cannot be changed; use copy(actor=...)")
        return self.actor

    def _check(self, other: object) -> None:
        if type(other) is not type(self):
            raise WrongCRDT(f"a {self.kind} cannot be merged with a {getattr(other, 'kind', type(other).__name__)}")


def _unpickle(kind: type[CRDT[D]], data: bytes, actor: int | None) -> CRDT[D]:
    return kind.from_bytes(data, actor=actor)


def checked_element(element: Element) -> Element:
    """Return an element; raise `BadElement` if it is not a string, bytes or a 64-bit integer."""
    if isinstance(element, int) and not isinstance(element, bool) and INT64_MIN <= element <= UINT64_MAX:
        return element
    if isinstance(element, bytes):
        return element
    if isinstance(element, str):
        # Lone surrogates cannot be encoded.
        try:
            element.encode()
        except UnicodeEncodeError as cause:
            raise BadElement(f"an element must be encodable as UTF-8, got {element!r}") from cause
        return element
    raise BadElement(f"an element must be a string, bytes or a 64-bit integer, got {element!r}")


def element_from(wire: object) -> Element:
    """Return a decoded element; raise `BadContent` for other types."""
    if isinstance(wire, int | str | bytes) and not isinstance(wire, bool):
        return wire
    raise BadContent("an element must be a string, bytes or an integer")


def checked_amount(amount: int) -> int:
    """Return an amount from 1 to 2⁶³-1; raise `BadAmount` for other values."""
    if not isinstance(amount, int) or isinstance(amount, bool) or not 1 <= amount <= ACTOR_MAX:
        raise BadAmount(f"an amount must be an integer from 1 to 2**63-1, got {amount!r}")
    return amount


def ordered(element: Element) -> tuple[int, Element]:
    """Return a sort key that orders integers before strings before bytes."""
    return (0 if isinstance(element, int) else 1 if isinstance(element, str) else 2, element)


# Equal dicts have equal bytes, whatever their order of insertion.
_PACK: Final = msgspec.msgpack.Encoder(order="deterministic")


def pack(value: object) -> bytes:
    """Return a plain value as bytes, equal for equal values; raise `BadValue` for other values."""
    try:
        _check_plain(value)
        data = _PACK.encode(value)
    except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as cause:
        raise BadValue(f"not plain data: {cause}") from cause
    return data


def unpack(data: bytes) -> object:
    """Return the plain value from bytes; raise `BadContent` for other bytes."""
    try:
        value = msgspec.msgpack.decode(data)
        _check_plain(value)
    except (TypeError, ValueError, OverflowError, RecursionError, msgspec.MsgspecError) as cause:
        raise BadContent(f"a value that is not plain data: {cause}") from cause
    return value


def _check_plain(value: object) -> None:
    """Raise TypeError for values that MessagePack supports but JSON does not: extensions, times, other keys."""
    if isinstance(value, list):
        for item in value:
            _check_plain(item)
    elif isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, str):
                raise TypeError(f"a key is not a string: {key!r}")
            _check_plain(item)
    elif value is not None and not isinstance(value, bool | int | float | str | bytes):
        raise TypeError(f"{type(value).__name__}")
