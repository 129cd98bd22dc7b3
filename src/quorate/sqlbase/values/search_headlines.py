"""The function `ts_headline`. It chooses the excerpts that PostgreSQL 15 chooses."""

import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator
from itertools import accumulate
from typing import Any, Final, NamedTuple

from quorate.sqlbase.values.forms import form_of
from quorate.sqlbase.values.search_matches import is_satisfied
from quorate.sqlbase.values.search_queries import QueryItem, read_query
from quorate.sqlbase.values.search_tokens import SearchToken
from quorate.sqlbase.values.search_words import CURRENT_CONFIGURATION, analyzed
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.sizes import check_length, checked_join
from quorate.sqlbase.values.types import sql_error

_OPTION: Final = re.compile(
    r"""([^\s=,]++)\s*+=\s*+(?:E?'((?:[^']|'')*+)'|"((?:[^"]|"")*+)"|([^\s'"][^\s,]*+))|[^\s,](?s:.*)""", re.ASCII
)
_NOT_WORDS: Final = ("space", "tag", "url", "compound")


class _HeadlineOptions(NamedTuple):
    maxwords: int = 35
    minwords: int = 15
    shortword: int = 3
    maxfragments: int = 0
    highlightall: bool = False
    startsel: str = "<b>"
    stopsel: str = "</b>"
    fragmentdelimiter: str = " ... "


def _read_options(text: str) -> _HeadlineOptions:
    given: dict[str, Any] = {}
    for name, single, double, plain in _OPTION.findall(text):
        if not name:
            raise sql_error("42601", f'invalid parameter list format: "{text[:200]}"')
        value = single.replace("''", "'").replace("\\\\", "\\") or double.replace('""', '"') or plain
        if (default := _HeadlineOptions._field_defaults.get(name.lower())) is None:
            raise sql_error("22023", f'unrecognized headline parameter: "{name}"')
        if isinstance(default, bool):
            value = value.lower() in ("1", "on", "true", "t", "y", "yes")
        elif isinstance(default, int):
            value = form_of("int4").parse(value)
        given[name.lower()] = value
    options = _HeadlineOptions(**given)
    is_valid = 0 < options.minwords < options.maxwords and min(options.shortword, options.maxfragments) >= 0
    if not is_valid and not options.highlightall:
        raise sql_error("22023", "MinWords must be positive and less than MaxWords, and no option may be negative")
    return options


class _Piece(NamedTuple):
    """A token. One that matches several operands is repeated for each, and its copies count as words."""

    token: SearchToken
    position: int
    operand: QueryItem | None = None
    is_copy: bool = False


class _Excerpts:
    """Chooses runs of pieces. A run is a pair of indexes, and includes both."""

    def __init__(self, pieces: list[_Piece], query: list[QueryItem], options: _HeadlineOptions) -> None:
        self._pieces, self._query, self._options = pieces, query, options
        self._last = len(pieces) - 1
        self._words_before = [0, *accumulate(int(piece.token.kind not in _NOT_WORDS) for piece in pieces)]
        self._hits = [index for index, piece in enumerate(pieces) if piece.operand and not piece.is_copy]

    def _length(self, first: int, last: int) -> int:
        return self._words_before[last + 1] - self._words_before[first]

    def _hits_in(self, first: int, last: int) -> list[int]:
        return self._hits[bisect_left(self._hits, first) : bisect_left(self._hits, last + 1)]

    def _end_after(self, first: int, words_count: int) -> int:
        return min(bisect_left(self._words_before, self._words_before[first] + words_count) - 1, self._last)

    def _is_good_end(self, index: int) -> bool:
        kind, text = self._pieces[index].token
        is_long = kind in ("word", "code") and len(text.encode()) > self._options.shortword
        return is_long or bool(self._hits_in(index, index))

    def _covers(self) -> Iterator[tuple[int, int]]:
        reach = max(self._options.maxwords * 10, 100) * max(self._options.maxfragments, 1)
        marked = [index for index, piece in enumerate(self._pieces) if piece.operand]
        for count, first in enumerate(marked):
            seen: defaultdict[QueryItem | None, list[int]] = defaultdict(list)
            for last in marked[count : bisect_left(marked, first + reach)]:
                seen[self._pieces[last].operand].append(self._pieces[last].position)
                if is_satisfied(self._query, seen.__getitem__):
                    yield first, last
                    break

    def _around(self, first: int, last: int) -> tuple[int, int]:
        least, most = self._options.minwords, self._options.maxwords
        limit = self._end_after(first, most)
        if self._length(first, last) >= most:
            end, length, index = limit, most, min(limit + 1, last)
            while length > least and not self._is_good_end(index):
                length -= self._length(index, index)
                end = index = index - 1
            return first, end
        last = next(filter(self._is_good_end, range(max(last, self._end_after(first, least)), limit)), limit)
        if self._length(first, last) < least:
            while first and self._length(first, last) < (least if self._is_good_end(first) else most):
                first -= 1
        return first, last

    def _best_run(self) -> list[tuple[int, int]]:
        def merit(cover: tuple[int, int]) -> tuple[bool, int, bool]:
            first, last = self._around(*cover)
            return last >= cover[1], len(self._hits_in(first, last)), self._is_good_end(last)

        best = max(self._covers(), key=merit, default=None)
        return [self._around(*best)] if best else []

    def _fragments(self) -> Iterator[tuple[int, int, int]]:
        """Cut the covers into runs of at most MaxWords, and yield each with the length that PostgreSQL counts."""
        for start, end in self._covers():
            last = start - 1
            while last < end:
                first = min(self._hits_in(last + 1, end), default=end)
                beyond = max(self._end_after(first, self._options.maxwords) + 1, first)
                last, length = end, self._length(first, min(beyond - 1, end))
                if beyond < end:
                    last = max(self._hits_in(first, beyond), default=first)
                    length -= self._length(last + 1, beyond)
                yield first, last, length

    def _stretched(self, edge: int, step: int, words_count: int, taken: set[int]) -> int:
        index = edge
        while words_count > 0 and 0 <= index + step <= self._last:
            if index + step in taken and not self._pieces[index + step].is_copy:
                break
            index += step
            words_count -= self._length(index, index)
        return next(filter(self._is_good_end, range(index, edge, -step)), edge)

    def chosen(self) -> set[int]:
        options = self._options
        taken: set[int] = set()
        if not options.maxfragments:
            for first, last in [(0, self._last)] if options.highlightall else self._best_run():
                taken.update(range(first, last + 1))
        else:
            count = 0
            for first, last, length in sorted(
                self._fragments(), key=lambda one: (-len(self._hits_in(*one[:2])), one[2])
            ):
                if count < options.maxfragments and taken.isdisjoint(range(first, last + 1)):
                    start = self._stretched(first, -1, (options.maxwords - length) // 2, taken)
                    end = self._stretched(last, 1, options.maxwords - length - self._length(start, first - 1), taken)
                    taken.update(range(start, end + 1))
                    count += 1
        return taken or set(range(self._end_after(0, options.minwords) + 1))


@function("ts_headline(text, text, tsquery) -> text", "ts_headline(text, text, tsquery, text) -> text")
def _ts_headline(configuration: str, document: str, query: str, settings: str = "") -> str:
    options = _read_options(settings)
    # The unused distance makes equal operands distinct.
    items = [item if item.operator else item._replace(distance=index) for index, item in enumerate(read_query(query))]
    pieces = []
    for token, lexeme, position in analyzed(configuration, document):
        found = [item for item in reversed(items) if lexeme and not item.operator and item.matches(lexeme)]
        pieces += [_Piece(token, position, item, item != found[0]) for item in found] or [_Piece(token, position)]
    chosen = _Excerpts(pieces, items, options).chosen()
    fragments: list[list[str]] = [[]]
    for index, ((kind, text), _, operand, is_copy) in enumerate(pieces):
        if is_copy:
            continue
        if index not in chosen:
            fragments.append([])
        elif kind in ("url", "compound") or (kind == "tag" and not options.highlightall):
            fragments[-1].append(" " * (kind == "tag"))
        else:
            fragments[-1] += [options.startsel, text, options.stopsel] if operand else [text]
    check_length(sum(len(text) for texts in fragments for text in texts))
    return checked_join(options.fragmentdelimiter, ["".join(texts) for texts in fragments if texts])


declare("ts_headline(text, tsquery) -> text", f"pg_ts_headline({CURRENT_CONFIGURATION}, {{all}})")
declare("ts_headline(text, tsquery, text) -> text", f"pg_ts_headline({CURRENT_CONFIGURATION}, {{all}})")
