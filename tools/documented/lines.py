"""Describes names as the lines of a record, and finds the breaks between two records.

Additions are fine. A break is a missing name, parameter, option, key, command or path; a parameter at another
position; a change between plain and async; and a parameter, option or key that has become required.
"""

import enum
import inspect
import re
from collections.abc import Iterator
from typing import Any

PROTOCOLS = {f"__{name}__" for name in "call enter exit aenter aexit iter aiter await len getitem contains".split()}  # noqa: SIM905
Parameter = inspect.Parameter


def describe(name: str, value: Any, *, skipped: int = 0) -> str:
    """Return a line such as `python quorate.open(directory, *, keyspaces=)`, in which "=" marks a default."""
    if not inspect.isroutine(value) and not (inspect.isclass(value) and is_constructed(value)):
        return f"python {name}"
    try:
        found = list(inspect.signature(value).parameters.values())[skipped:]
    except TypeError, ValueError, NameError:  # built in, or a Struct with a type that only checkers import
        return f"python {name}(...)"
    bare = [Parameter(one.name, one.kind, default=one.empty if one.default is one.empty else ...) for one in found]
    text = str(inspect.Signature(bare)).replace("=Ellipsis", "=")
    return f"python {name}{text}{' async' if inspect.iscoroutinefunction(value) else ''}"


def is_constructed(kind: type) -> bool:
    return is_ours(kind) and not issubclass(kind, enum.Enum) and not getattr(kind, "_is_protocol", False)


def is_ours(value: Any) -> bool:
    return str(getattr(value, "__module__", "")).startswith("quorate")


def members(name: str, kind: type) -> Iterator[str]:
    """Yield the public attributes and methods that Quorate defines for a class."""
    if issubclass(kind, BaseException):
        yield from (f"python {name} is a {base.__name__}" for base in kind.__mro__[1:-1])
    found = {key for base in kind.__mro__ if is_ours(base) for key in (*vars(base), *inspect.get_annotations(base))}
    yield from (f"python {name}.{key}" for key in found & PROTOCOLS)
    for key in found:
        if not key.startswith("_"):
            is_unbound = inspect.isfunction(inspect.getattr_static(kind, key, None))
            yield describe(f"{name}.{key}", getattr(kind, key, None), skipped=is_unbound)


def facts(lines: set[str]) -> Iterator[str]:
    """Yield the lines, with each signature split into what it offers and what it requires."""
    for line in lines:
        subject, is_callable, rest = line.partition("(")
        yield subject
        if not is_callable or rest == "...)":
            continue
        yield f"{subject} is {'async' if rest.endswith('async') else 'plain'}"
        words = re.findall(r"[\w*/=]+", rest.partition(")")[0])
        for place, word in enumerate(words):
            if word.startswith("*") and word != "*":
                yield f"{subject} takes any {'keywords' if word.startswith('**') else 'positions'}"
            elif word not in ("*", "/"):
                label = f"#{place + 1}" if "/" in words[place:] else word.removesuffix("=")
                yield f"{subject} takes {label}"
                if "/" not in words[place:] and not any(earlier.startswith("*") for earlier in words[:place]):
                    yield f"{subject} takes {label} at {place + ('/' not in words)}"
                if not word.endswith("="):
                    yield f"requires {subject}: {label}"


def breaks(old: set[str], new: set[str]) -> Iterator[str]:
    """Yield the breaks. What belongs to a missing class, function or command is not counted again."""
    recorded, current = set(facts(old)), set(facts(new))
    opaque = tuple(line.removesuffix("(...)") + " " for line in new if line.endswith("(...)"))
    missing = {fact for fact in recorded - current if not fact.startswith(("requires ", *opaque))}
    for fact in sorted(missing):
        if not any(fact[: cut.start()] in missing for cut in re.finditer(r"[ .]", fact)):
            yield f"missing: {fact}"
    for fact in sorted(current - recorded):
        if fact.startswith("requires ") and fact.removeprefix("requires ").rpartition(": ")[0] in recorded:
            yield f"now {fact}"


def subject_of(line: str) -> str:
    return re.sub(r"^requires |\(.*|: \S+$", "", line)


def belongs(text: str, subject: str) -> bool:
    return text == subject or text.startswith((f"{subject} ", f"{subject}."))
