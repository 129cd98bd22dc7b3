"""Operational transformation of plain text: retain, insert, delete.

An operation covers a whole document of a given length. Two operations for the same document can be transformed against
each other so that both orders give the same text (TP1). If both insert at the same position, `Side` determines which
text comes first; both sides must agree on it, so a server assigns it. TP2 (three operations, transformed in any order)
does not hold if two concurrent insertions meet because the text between them was deleted, so a server must fix the
order of transformations (`Jupiter`); otherwise use a CRDT.

Source: Ellis, Gibbs 1989; Nichols et al. 1995 (Jupiter); operations with retain as in Wave.
"""

from collections.abc import Iterable, Iterator
from enum import Enum
from typing import NamedTuple, TypeAlias

from quorate.kernel import BadContent, Envelope, errors


class Side(Enum):
    """Determines whose text comes first if both operations insert at the same position."""

    FIRST = "first"
    SECOND = "second"

    def other(self) -> "Side":
        """Return the opposite side."""
        return Side.SECOND if self is Side.FIRST else Side.FIRST


class Mismatch(errors.UsageError):
    """An operation does not fit the document."""

    code = "MISMATCH"


class Retain(NamedTuple):
    """Skip some characters."""

    count: int  # type: ignore[assignment]  # hides tuple.count, which is not used


class Insert(NamedTuple):
    """Insert text."""

    text: str


class Delete(NamedTuple):
    """Delete some characters."""

    count: int  # type: ignore[assignment]  # hides tuple.count, which is not used


Component: TypeAlias = Retain | Insert | Delete


class TextOperation:
    """An immutable change of a complete text.

    Example:
        >>> left = TextOperation([Retain(1), Insert("x"), Retain(2)])
        >>> right = TextOperation([Delete(2), Retain(1)])
        >>> after_left, after_right = left.transform(right, Side.FIRST), right.transform(left, Side.SECOND)
        >>> after_right.apply(left.apply("abc")), after_left.apply(right.apply("abc"))
        ('xc', 'xc')
    """

    __slots__ = ("components",)

    def __init__(self, components: Iterable[Component] = ()) -> None:
        kept: list[Component] = []
        for component in components:
            _push(kept, component)
        # Merge adjacent components of one kind, and put insertions before deletions: equal changes are equal values.
        self.components = tuple(kept)

    @classmethod
    def edit(cls, length: int, position: int, *, delete: int = 0, insert: str = "") -> "TextOperation":
        """Return the operation that replaces characters at a position in a text of a given length.

        Raises:
            Mismatch: the range is not inside the text.
        """
        if not 0 <= position <= position + delete <= length:
            raise Mismatch(f"cannot delete {delete} characters at position {position} of {length}")
        return cls([Retain(position), Insert(insert), Delete(delete), Retain(length - position - delete)])

    @property
    def base_length(self) -> int:
        """Length of the text before the operation."""
        return sum(c.count for c in self.components if not isinstance(c, Insert))

    @property
    def target_length(self) -> int:
        """Length of the text after the operation."""
        return sum(
            len(c.text) if isinstance(c, Insert) else c.count for c in self.components if not isinstance(c, Delete)
        )

    def __eq__(self, other: object) -> bool:
        # Compare the encoded form: Retain(n) and Delete(n) are equal as tuples.
        return isinstance(other, TextOperation) and self._forms() == other._forms()

    def __hash__(self) -> int:
        return hash(tuple(self._forms()))

    def __repr__(self) -> str:
        return f"TextOperation({list(self.components)})"

    def apply(self, text: str) -> str:
        """Return the changed text; raise `Mismatch` if the text has another length."""
        if len(text) != self.base_length:
            raise Mismatch(f"this operation needs a text of {self.base_length} characters, got {len(text)}")
        found: list[str] = []
        place = 0
        for component in self.components:
            if isinstance(component, Insert):
                found.append(component.text)
                continue
            if isinstance(component, Retain):
                found.append(text[place : place + component.count])
            place += component.count
        return "".join(found)

    def invert(self, text: str) -> "TextOperation":
        """Return the operation that reverts this one, given the text before it."""
        if len(text) != self.base_length:
            raise Mismatch(f"this operation needs a text of {self.base_length} characters, got {len(text)}")
        found: list[Component] = []
        place = 0
        for component in self.components:
            match component:
                case Retain(count):
                    found.append(component)
                    place += count
                case Insert(inserted):
                    found.append(Delete(len(inserted)))
                case Delete(count):
                    found.append(Insert(text[place : place + count]))
                    place += count
        return TextOperation(found)

    def compose(self, then: "TextOperation") -> "TextOperation":
        """Return an operation that applies this one and then another; raise `Mismatch` if their lengths differ."""
        if self.target_length != then.base_length:
            raise Mismatch(
                f"this operation results in {self.target_length} characters, but the next one needs {then.base_length}"
            )
        found: list[Component] = []
        first, second = _Components(self.components), _Components(then.components)
        while first.head or second.head:
            if isinstance(first.head, Delete):
                found.append(first.take())
            elif isinstance(second.head, Insert):
                found.append(second.take())
            else:
                count = min(first.size, second.size)
                mine, theirs = first.take(count), second.take(count)
                if isinstance(theirs, Retain):
                    found.append(mine)
                elif isinstance(mine, Retain):
                    found.append(theirs)
        return TextOperation(found)

    def transform(self, other: "TextOperation", side: Side) -> "TextOperation":
        """Return this operation adjusted to apply after another one for the same text.

        Raises:
            Mismatch: the operations are for texts of different lengths.
        """
        if self.base_length != other.base_length:
            raise Mismatch(f"the operations are for texts of {self.base_length} and {other.base_length} characters")
        found: list[Component] = []
        mine, theirs = _Components(self.components), _Components(other.components)
        while mine.head or theirs.head:
            mine_first = side is Side.FIRST or not isinstance(theirs.head, Insert)
            if isinstance(mine.head, Insert) and mine_first:
                found.append(mine.take())
            elif isinstance(theirs.head, Insert):
                found.append(Retain(theirs.size))
                theirs.take()
            else:
                count = min(mine.size, theirs.size)
                own, other_part = mine.take(count), theirs.take(count)
                if not isinstance(other_part, Delete):
                    found.append(own)
        return TextOperation(found)

    def to_bytes(self) -> bytes:
        """Return an envelope with a MessagePack array; n > 0 retains, n < 0 deletes, strings are inserted."""
        return _ENVELOPE.encode(self._forms())

    def _forms(self) -> list[int | str]:
        return [_to_form(component) for component in self.components]

    @classmethod
    def from_bytes(cls, data: bytes) -> "TextOperation":
        """Return the operation in an envelope; raise `Undecodable` for other bytes."""
        found = cls([_from_form(form) for form in _ENVELOPE.decode(data)])
        if found.to_bytes() != data:
            raise BadContent("the operation is not in normal form")
        return found


_ENVELOPE: Envelope[list[int | str]] = Envelope("text-operation", 1, list[int | str])


def _to_form(component: Component) -> int | str:
    match component:
        case Retain(count):
            return count
        case Insert(text):
            return text
        case Delete(count):
            return -count


def _from_form(form: int | str) -> Component:
    if isinstance(form, str):
        return Insert(form)
    return Retain(form) if form > 0 else Delete(-form)


def _push(kept: list[Component], component: Component) -> None:
    match component:
        case Insert(text):
            if not text:
                return
            if kept and isinstance(kept[-1], Insert):
                kept[-1] = Insert(kept[-1].text + text)
            elif kept and isinstance(kept[-1], Delete):
                # Insert and delete commute; use one order, so that equal changes are equal values.
                gone = kept.pop()
                _push(kept, component)
                kept.append(gone)
            else:
                kept.append(component)
        case Retain(count) | Delete(count):
            if count < 0:
                raise Mismatch(f"a count must be 0 or more, got {count}")
            if not count:
                return
            last = kept[-1] if kept else None
            if isinstance(last, Retain) and isinstance(component, Retain):
                kept[-1] = Retain(last.count + count)
            elif isinstance(last, Delete) and isinstance(component, Delete):
                kept[-1] = Delete(last.count + count)
            else:
                kept.append(component)


class _Components:
    """The remaining components of an operation, consumed in pieces."""

    def __init__(self, components: tuple[Component, ...]) -> None:
        self._rest: Iterator[Component] = iter(components)
        self.head: Component | None = next(self._rest, None)

    @property
    def size(self) -> int:
        head = self.head
        assert head is not None, "both operations cover the text"
        return len(head.text) if isinstance(head, Insert) else head.count

    def take(self, count: int | None = None) -> Component:
        """Return and remove the first component, or its first `count` characters."""
        head = self.head
        assert head is not None, "both operations cover the text"
        if count is None or count == self.size:
            self.head = next(self._rest, None)
            return head
        match head:
            case Insert(text):
                self.head = Insert(text[count:])
                return Insert(text[:count])
            case Retain(size):
                self.head = Retain(size - count)
                return Retain(count)
            case Delete(size):
                self.head = Delete(size - count)
                return Delete(count)
