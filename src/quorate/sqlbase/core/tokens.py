"""Splits SQL into tokens, to find and edit a few clauses. Whether the text is valid is left to SQLite."""

import re
from collections.abc import Container, Iterator
from itertools import pairwise
from typing import Final

from quorate.sqlbase.core.lexer import SQLITE, LexicalRules, lex

# SQLite takes text in double quotes for a value if no column has that name. So it is shown only where no value can be.
_BEFORE_NAME: Final = re.compile(
    r"""(?:\.|\b(?:(?<!distinct\ )from|join|into|update|set|table|index|view|column|exists|as|references)
    |\binto\ ?(?:\w++|"[^"]*+")\ ?\([^()]*+)\ ?\Z""",
    re.IGNORECASE | re.VERBOSE,
)
_LOWER: Final = str.maketrans("ABCDEFGHIJKLMNOPQRSTUVWXYZ", "abcdefghijklmnopqrstuvwxyz")


def folded(name: str) -> str:
    """Return a name in lower case. SQLite knows the case of ASCII letters only."""
    return name.lower() if name.isascii() else name.translate(_LOWER)


def quoted(name: str) -> str:
    """Return a name as SQL."""
    return '"' + name.replace('"', '""') + '"'


def _unquoted(word: str) -> str:
    return word[1:-1].replace(word[-1] * 2, word[-1]) if word.startswith(('"', "'", "`", "[")) else word


def without_literals(sql: str, length_max: int = 300) -> str:
    """Return the start of a statement, with a question mark for each value and without comments."""
    shown = ""
    previous_end = 0
    for kind, text, start, end in lex(sql, SQLITE):
        is_value = kind in ("string", "number", "open_quote") or (
            text.startswith('"') and not sql.startswith(".", end) and not _BEFORE_NAME.search(shown)
        )
        if start > previous_end:
            shown += " "
        shown += "?" if is_value else text
        previous_end = end
        if len(shown) > length_max:
            return shown.strip()[:length_max] + "…"
    return shown.strip()


class Tokens:
    """The tokens of one statement, by their place. A place after the last one has the empty word."""

    def __init__(self, sql: str, rules: LexicalRules = SQLITE) -> None:
        found = list(lex(sql, rules))
        if found and found[-1].text == ";":
            found.pop()
        # In lower case, and still with their quotes, so that a name never looks like a keyword.
        self.words = [folded(one.text) for one in found]
        # Each token with the space before it. A caller may edit these.
        self.texts = [sql[start:end] for start, end in pairwise([0, *(one.end for one in found)])]
        # The place of each opening parenthesis → that of its closing one.
        self.closing: dict[int, int] = {}
        opened = []
        for place, word in enumerate(self.words):
            if word == "(":
                opened.append(place)
                self.closing[place] = len(found)
            elif word == ")" and opened:
                self.closing[opened.pop()] = place

    def __len__(self) -> int:
        return len(self.words)

    def __getitem__(self, place: int) -> str:
        return self.words[place] if 0 <= place < len(self.words) else ""

    def name(self, place: int) -> str:
        """Return a word without its quotes."""
        return _unquoted(self[place])

    def spelled(self, place: int) -> str:
        """Like `name`, but keep the case."""
        return _unquoted(self.texts[place][-len(self[place]) :])

    def has(self, place: int, phrase: str) -> bool:
        """Return whether some words begin at a place."""
        words = phrase.split()
        return self.words[place : place + len(words)] == words

    def text(self, start: int = 0, end: int | None = None) -> str:
        """Return a part of the statement, with its edits."""
        return "".join(self.texts[start:end])

    def level(self, start: int = 0, end: int | None = None) -> Iterator[int]:
        """Yield the places in a span that are not inside its parentheses."""
        while start < (len(self.words) if end is None else end):
            yield start
            start = self.closing.get(start, start) + 1

    def find(self, words: Container[str], start: int = 0, end: int | None = None) -> int:
        """Return the first place of `level` that has one of some words, or else the end."""
        found = (place for place in self.level(start, end) if self[place] in words)
        return next(found, len(self.words) if end is None else end)

    def items(self, opening: int) -> list[tuple[int, int]]:
        """Return the spans between the commas of a list in parentheses."""
        end = self.closing[opening]
        commas = [place for place in self.level(opening + 1, end) if self[place] == ","]
        return [(before + 1, after) for before, after in zip([opening, *commas], [*commas, end], strict=True)]
