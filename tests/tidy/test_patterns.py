"""No regular expression in the source takes more than linear time.

Python's matcher backtracks, and a node has one thread: one such pattern lets a few kilobytes stall a cluster. For each
repetition in a pattern, the search builds texts that reach it, go round it thousands of times and then fail. It compares
processor times at two lengths, so a slow or busy machine does not matter.

To repair a pattern, make neighbouring parts match different characters, or use a possessive repetition such as `\\s*+`.
"""

import ast
import importlib
import re
import signal
import time
from pathlib import Path
from re import _compiler, _parser

import pytest

from quorate.node.store.glob import Glob

SOURCE = Path(__file__).parents[2] / "src"
METHODS = {"match", "fullmatch", "search", "findall", "finditer", "split", "sub", "subn"}
# Patterns that are built while the program runs, with the reason why they are linear.
BUILT = {
    "quorate.races.templates": "anchored literals around gaps of one word each, or around a single wider gap",
    "quorate.django.cache": "the result of `fnmatch.translate`, whose gaps are atomic groups",
    "quorate.postgresql.wal_catalogs": "a literal between gaps of fixed lengths",
    "quorate.node.store.glob": "tested below",
    "quorate.sql.typed.wire.copy_formats": "possessive classes of escaped bytes, applied only where they match; fuzzed",
    "quorate.node.doors.resp.parser": "one byte and four digits",
    "quorate.node.replication.traced_group": "a literal and eight more bytes",
}
LENGTH = 2_000


def patterns_in(path):
    """Yield line, pattern and method of each use of `re` in a file. The pattern is None if it is not a constant."""
    text = path.read_text()
    assert not re.search(r"(?m)^ *(from re import|import re as|import regex)", text), f"{path}: use `import re`"
    if "import re\n" not in text:
        return
    nodes = list(ast.walk(ast.parse(text)))
    names = {one.value: one.target.id for one in nodes if isinstance(one, ast.AnnAssign) and hasattr(one.target, "id")}
    names |= {one.value: getattr(one.targets[0], "id", "") for one in nodes if isinstance(one, ast.Assign)}
    for call in nodes:
        match call:
            case ast.Call(ast.Attribute(ast.Name("re"), method)) if method in METHODS or method == "compile":
                flags = [one for one in call.args[1:] + [k.value for k in call.keywords] if is_flag(one)]
                used = set(re.findall(rf"\b{names.get(call) or '(?!)'}\.(\w+)", text)) & METHODS
                for one in sorted(used or {"search"}) if method == "compile" else [method]:
                    yield call.lineno, evaluate(path, [call.args[0], *flags]), one


def is_flag(node):
    return re.match(r"re\.[A-Z]", ast.unparse(node))


def module_of(path):
    return ".".join(path.relative_to(SOURCE).with_suffix("").parts)


def evaluate(path, arguments):
    code = f"re.compile({', '.join(map(ast.unparse, arguments))})"
    try:
        return eval(code)
    except NameError:
        try:
            return eval(code, dict(vars(importlib.import_module(module_of(path)))))
        except NameError:
            return None


def samples(items, alphabet, loops, before=""):
    """Return some short texts that match parsed items. Add to `loops` a text that leads to each repetition, and a round."""
    texts = [""]
    for operator, argument in items:
        lead, name = before + texts[0], str(operator)
        if name in ("LITERAL", "NOT_LITERAL", "IN", "ANY"):
            one = _compiler.compile(_parser.SubPattern(items.state, [(operator, argument)]))
            found = list(filter(one.match, alphabet))
        elif name == "BRANCH":
            found = [text for branch in argument[1] for text in samples(branch, alphabet, loops, lead)]
        elif name in ("SUBPATTERN", "ATOMIC_GROUP"):
            found = samples(argument[3] if name == "SUBPATTERN" else argument, alphabet, loops, lead)
        elif name.endswith("_REPEAT"):
            least, most, body = argument
            rounds = samples(body, alphabet, loops, lead)
            if most > LENGTH:
                loops.update(((lead, text), None) for text in rounds if text)
            found = [text * max(least, 1) for text in rounds] + [""] * (least == 0)
        else:
            if name.startswith("ASSERT"):
                samples(argument[1], alphabet, loops, lead)
            continue
        found = found or ["?"]
        texts = list(dict.fromkeys([texts[0] + text for text in found] + [text + found[0] for text in texts]))
    return texts


def hard_texts(pattern):
    """Yield the start, the repeated part and the end of texts on which a pattern may backtrack."""
    source = pattern.pattern if isinstance(pattern.pattern, str) else pattern.pattern.decode("latin-1")
    items, loops = _parser.parse(source, pattern.flags & ~re.ASCII), {}
    literals = [chr(int(code)) for code in re.findall(r"LITERAL, (\d+)", repr(items))]
    samples(items, list(dict.fromkeys(["a", "0", "A", " ", "\n", *literals, "\x80"])), loops)
    for lead, part in loops:
        for end in ("\0", "\n!"):
            yield lead, part, end
    # A search begins again at every place, so also repeat the start.
    for start in dict.fromkeys(text for lead, part in loops for text in (lead, lead + part) if text):
        yield "", start, "\0"


def seconds_for(pattern, method, text):
    subject = text if isinstance(pattern.pattern, str) else text.encode("latin-1")
    run = pattern.findall if method in ("finditer", "split", "sub", "subn") else getattr(pattern, method)
    started = time.thread_time()
    # The matcher handles signals, so an exponential pattern ends here.
    signal.setitimer(signal.ITIMER_VIRTUAL, 2)
    try:
        run(subject)
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    return time.thread_time() - started


def slow_text(pattern, method):
    """Describe a text on which the time grows much faster than the length; return None if there is none."""

    def give_up(*_):
        raise TimeoutError

    previous = signal.signal(signal.SIGVTALRM, give_up)
    try:
        for lead, part, end in hard_texts(pattern):
            short, long = (lead + part * (length // len(part)) + end for length in (LENGTH, 8 * LENGTH))
            # Eight times the length takes 8 times as long if the pattern is linear, and 64 times if it is quadratic.
            if (base := seconds_for(pattern, method, short)) > 3e-4 and all(
                seconds_for(pattern, method, long) > 30 * max(base, seconds_for(pattern, method, short))
                for _ in range(3)
            ):
                raise TimeoutError
    except TimeoutError:
        return f"{lead!r} + {part!r} * n + {end!r}"
    finally:
        signal.signal(signal.SIGVTALRM, previous)
    return None


@pytest.mark.slow
def test_every_pattern_in_the_source_is_linear():
    problems, count = [], 0
    for path in sorted(SOURCE.rglob("*.py")):
        for line, pattern, method in patterns_in(path):
            count += 1
            if pattern is None and module_of(path) not in BUILT:
                problems.append(f"{path}:{line}: make the pattern a constant, or explain it in BUILT")
            elif pattern and (text := slow_text(pattern, method)):
                problems.append(f"{path}:{line}: {method} is slow on {text}")
    assert not problems, "\n".join(problems)
    assert count > 80, "the search no longer finds the patterns"


@pytest.mark.parametrize("glob", [b"*a*a*a*a*a*b", b"a*?*?*[ab]*c", b"*aa?b*"])
def test_the_patterns_of_globs_are_linear(glob):
    assert slow_text(Glob(glob)._pattern, "match") is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "method"),
    [(r"\w:[ \t]*([ -~]*?)[ \t]*", "fullmatch"), (r"(a+)+b", "match"), (r"\s+$", "search"), (r"\[[^]]*]", "findall")],
)
def test_patterns_that_backtrack_are_found(pattern, method, monkeypatch):
    setitimer = signal.setitimer
    monkeypatch.setattr(signal, "setitimer", lambda which, seconds: setitimer(which, seconds / 40))
    assert slow_text(re.compile(pattern), method)
