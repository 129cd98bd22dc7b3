"""Finds what a regular expression matches, by PostgreSQL's rules.

Python's matcher cannot serve here. It takes the first alternative that fits where PostgreSQL takes the longest, and it
can need exponential time, which would stop a node. This one moves all candidates at once: a set of places in the text
is an integer, whose bit n is the place before character n (Cameron and others, "Bitwise data parallelism in regular
expression matching", 2014). Only references to groups need trial and error.
"""

from collections.abc import Iterator
from typing import Final, TypeAlias

from quorate.sqlbase.values.regex_syntax import SHORTEST, UNBOUNDED, Piece, RegexReader
from quorate.sqlbase.values.sizes import check_item_count
from quorate.sqlbase.values.types import sql_error

Spans: TypeAlias = dict[int, tuple[int, int]]
"""The start and end of each group that took part in a match. Group 0 is the whole."""
# One match can cover many places at which others could begin. The first ones show how many, and so predict the total.
_SAMPLE_MATCH_COUNT: Final = 10


def _places(places: int, preference: int) -> Iterator[int]:
    while places:
        place = (places & -places if preference == SHORTEST else places).bit_length() - 1
        yield place
        places ^= 1 << place


def _moved(places: int, mask: int, distance: int, *, is_back: bool) -> int:
    return places >> distance & mask if is_back else (places & mask) << distance


class RegexSearch:
    """One expression on one text."""

    def __init__(self, regex: RegexReader, text: str) -> None:
        self._regex, self._text = regex, text
        self._everywhere: Final = (2 << len(text)) - 1
        self._masks: dict[int, int] = {}
        self._steps_left = 1_000_000 + 100 * len(text)
        self._has_met_unset_group = False

    def exists(self) -> bool:
        """Return whether there is a match."""
        if self._regex.has_references:
            return any(self.matches())
        return bool(self._reach(self._regex.root, self._everywhere))

    def matches(self, offset: int = 0) -> Iterator[Spans]:
        """Yield the matches from left to right. They do not overlap."""
        root = self._regex.root
        starts = f"{self._reach(root, self._everywhere, is_back=True):b}"[::-1]
        match_count = 0
        while (start := starts.find("1", offset)) >= 0:
            offset = start + 1
            for end in _places(self._reach(root, 1 << start), root.preference):
                if spans := next(self._divide(root, start, end, {0: (start, end)}), None):
                    # After a reference to an unset group has failed, PostgreSQL sometimes stops before the last place.
                    if self._has_met_unset_group and 0 < start == len(self._text):
                        raise sql_error("0A000", "an empty match beside a reference to an unset group is not supported")
                    yield spans
                    offset = max(offset, end)
                    match_count += 1
                    if match_count == _SAMPLE_MATCH_COUNT:
                        expected_count = match_count * starts.count("1") // starts.count("1", 0, offset)
                        check_item_count(expected_count, "matches of a regular expression")
                    break

    def _mask(self, piece: Piece) -> int:
        """Return the places where a character or a look fits."""
        if (mask := self._masks.get(id(piece))) is None:
            if piece.kind == "character":
                mask = int(self._text.translate(piece.detail)[::-1] or "0", 2)
            else:
                mask = self._reach(piece.parts[0], self._everywhere, is_back="<" not in piece.detail)
                mask ^= self._everywhere * ("!" in piece.detail)
            self._masks[id(piece)] = mask
        return mask

    def _reach(self, piece: Piece, places: int, *, is_back: bool = False) -> int:
        """Return where a piece can end if it starts at some places, or the reverse. A reference matches anything."""
        self._steps_left -= 1
        if self._steps_left < 0:
            raise sql_error("2201B", "regular expression is too complex for this text")
        match piece.kind:
            case "character":
                return _moved(places, self._mask(piece), 1, is_back=is_back)
            case "repeat":
                return self._repeat(piece.parts[0], *piece.detail, places=places, is_back=is_back)
            case "start" | "end":
                return places & (1 if piece.kind == "start" else 1 << len(self._text))
            case "look":
                return places & self._mask(piece)
            case "choice":
                found = 0
                for part in piece.parts:
                    found |= self._reach(part, places, is_back=is_back)
                return found
        for part in reversed(piece.parts) if is_back else piece.parts:
            if not (places := self._reach(part, places, is_back=is_back)):
                break
        return places

    def _repeat(self, body: Piece, least: int, most: int, *, places: int, is_back: bool) -> int:
        for _ in range(least):
            places = places and self._reach(body, places, is_back=is_back)
        if body.kind == "character" and most > len(self._text):
            # Each round doubles the length of the runs that the mask marks.
            mask, distance = self._mask(body), 1
            while new := _moved(places, mask, distance, is_back=is_back) & ~places:
                places, mask, distance = places | new, mask & mask >> distance, distance * 2
            return places
        new = places
        for _ in range(most - least):
            if not (new := self._reach(body, new, is_back=is_back) & ~places):
                break
            places |= new
        return places

    def _divide(self, piece: Piece, start: int, end: int, spans: Spans) -> Iterator[Spans]:
        """Yield the ways in which the groups of a piece can share what it matches, the preferred one first."""
        if not piece.is_divided:
            yield spans
        elif piece.kind == "group":
            yield from self._divide(piece.parts[0], start, end, spans | {piece.detail: (start, end)})
        elif piece.kind == "reference":
            if piece.detail not in spans:
                self._has_met_unset_group = True
            elif self._folded(*spans[piece.detail]) == self._folded(start, end):
                yield spans
        elif piece.kind == "choice":
            for part in piece.parts:
                if self._reach(part, 1 << start) >> end & 1:
                    yield from self._divide(part, start, end, spans)
        elif piece.kind == "sequence":
            yield from self._divide_sequence(piece.parts, start, end, spans)
        else:
            yield from self._divide_repeat(piece, start, end, spans)

    def _folded(self, start: int, end: int) -> str:
        text = self._text[start:end]
        return text.translate(self._regex.cases("simple lower")) if self._regex.ignores_case else text

    def _divide_sequence(self, parts: tuple[Piece, ...], start: int, end: int, spans: Spans) -> Iterator[Spans]:
        if not parts:
            yield spans
            return
        first, rest = parts[0], parts[1:]
        middles = self._reach(first, 1 << start) & self._reach(Piece("sequence", rest), 1 << end, is_back=True)
        for middle in _places(middles, first.preference):
            for more in self._divide(first, start, middle, spans):
                yield from self._divide_sequence(rest, middle, end, more)

    def _divide_repeat(self, piece: Piece, start: int, end: int, spans: Spans) -> Iterator[Spans]:
        """Only the last round of a repetition sets its groups."""
        (body,), (least, most) = piece.parts, piece.detail
        if least and not self._regex.has_references:
            earlier = piece._replace(detail=(least - 1, most - 1), is_divided=False)
            yield from self._divide_sequence((earlier, body), start, end, spans)
        elif start == end:
            if (least or body.preference != SHORTEST) and self._reach(body, 1 << start) >> end & 1:
                yield from self._divide(body, start, end, spans)
            if not least:
                yield spans
        else:
            viable = self._repeat(body, 0, UNBOUNDED, places=1 << end, is_back=True)
            rounds = [self._rounds(body, start, viable, spans)]
            while rounds:
                middle, more = next(rounds[-1], (None, spans))
                if middle is None:
                    rounds.pop()
                elif middle == end and (len(rounds) >= least or any(self._divide_repeat(piece, end, end, spans))):
                    yield more
                elif len(rounds) < most:
                    rounds.append(self._rounds(body, middle, viable, spans))

    def _rounds(self, body: Piece, start: int, viable: int, spans: Spans) -> Iterator[tuple[int, Spans]]:
        for end in _places(self._reach(body, 1 << start) & viable & ~(1 << start), body.preference):
            for more in self._divide(body, start, end, spans):
                yield end, more
