"""Plain English: phrases that native engineers do not write, each with what to write instead.

Looked for in the comments and strings of all Python files, and in all pages.
"""

import io
import re
import tokenize
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]

PHRASES = {
    r"(?<!\bthere )\b(is|are|was|were) none\b(?!-)": "is not a …, is not one of …, there is no …",
    r"\bnone of (ours|theirs)\b": "not ours",
    r"\b(cannot|can|could not|to) be had\b": "is not available, cannot be satisfied",
    r"\bso many\b": "this many, at most N",
    r"\b(for|after|before|within|since) so long\b": "for this time",
    r"\bfor ever\b": "forever",
    r"\bany more\b": "no longer",
    r"\banew\b": "again",
    r"\bunder way\b": "in progress, in flight",
    r"\b(nobody|somebody|everybody|whoever|anybody)\b": "no node, another client, any node that",
    r"\bof (itself|themselves)\b": "by itself",
    r"\bof (its|their) own accord\b": "by itself",
    r"\bin good order\b": "cleanly",
    r"\bat one time\b": "at the same time",
    r"\bover night\b": "overnight",
    r"\b(has|have|had|is|are|was|were) to be told\b": "must be informed",
    r"\bit is said\b": "is reported",
}
# Every phrase starts at a word; one search for all of them skips most files quickly.
ANY_PHRASE = re.compile(rf"\b(?=[a-z])(?:{'|'.join(PHRASES)})")
FIRST_WORDS = re.compile(r'^[rbf]*"""(Let|Say|Learn|Hear)\b')


def _texts(path: Path) -> Iterator[tuple[int, str]]:
    """Yield each line of prose with its number."""
    source = path.read_text(encoding="utf-8")
    if path.suffix == ".md":
        yield from enumerate(source.splitlines(), 1)
        return
    if not ANY_PHRASE.search(source) and not re.search(FIRST_WORDS.pattern.removeprefix("^[rbf]*"), source):
        return
    prose = {tokenize.COMMENT, tokenize.STRING, getattr(tokenize, "FSTRING_MIDDLE", tokenize.STRING)}
    for token in tokenize.generate_tokens(io.StringIO(source).readline):
        if token.type in prose:
            yield from enumerate(token.string.splitlines(), token.start[0])


def _is_excused(path: Path) -> bool:
    return path == Path(__file__)


def find_phrases(paths: list[Path]) -> list[str]:
    """Return every phrase that is not plain, with its place and what to write instead."""
    found = []
    for path in paths:
        for number, line in _texts(path):
            place = f"{path.relative_to(ROOT)}:{number}"
            for pattern, better in PHRASES.items() if ANY_PHRASE.search(line) else ():
                found += [f"{place}: {match[0]!r}: write {better}" for match in re.finditer(pattern, line)]
            if match := FIRST_WORDS.search(line):
                found.append(f"{place}: {match[1]!r} begins a docstring: write Report, Handle, Do …")
    return found


def test_prose_is_plain() -> None:
    """A new phrase that slows readers down goes into `PHRASES`, so that it does not come back."""
    places = [ROOT / name for name in ("src", "tests", "benchmarks", "tools", "examples", "docs")]
    files = [path for place in places for end in ("*.py", "*.md") for path in place.rglob(end)]
    paths = sorted({*files, *ROOT.glob("*.md")})
    assert find_phrases([path for path in paths if not _is_excused(path)]) == []
