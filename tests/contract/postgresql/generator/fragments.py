"""SQL as a tree of fragments, each of which knows the simpler fragments that can take its place.

A simpler fragment may make the statement invalid, because PostgreSQL then says so. It must never make the answer
depend on the plan. For example, ORDER BY can go only together with its LIMIT.
"""

from dataclasses import dataclass, replace
from string import Formatter


@dataclass(frozen=True)
class Parameter:
    """A value that is bound where a statement can have parameters, and is a literal elsewhere."""

    value: object
    literal: str


@dataclass(frozen=True)
class Fragment:
    """A sequence of texts, parameters and fragments. Empty parts get no separator."""

    parts: tuple
    simpler: tuple = ()
    separator: str = ""


# Marks a statement whose rows are compared in their order. It has no text.
ORDERED = Fragment(())


def sql(template, *operands, simpler=()):
    """Put operands into the braces of a template, from left to right."""
    parts = []
    remaining = iter(operands)
    for text, field, _, _ in Formatter().parse(template):
        parts.append(text)
        if field is not None:
            parts.append(next(remaining))
    return Fragment(tuple(parts), tuple(simpler))


def optional(template, *operands):
    return sql(template, *operands, simpler=[""])


def listed(items, separator=", "):
    return Fragment(tuple(items), separator=separator)


def some_of(items, separator=", "):
    """Return a list that can lose any of its items."""
    return listed([optional("{}", item) for item in items], separator)


def words(*items):
    return listed(items, " ")


def text_of(part, write=lambda parameter: parameter.literal):
    if isinstance(part, Parameter):
        return write(part)
    if isinstance(part, Fragment):
        return part.separator.join(filter(None, [text_of(one, write) for one in part.parts]))
    return str(part)


def is_ordered(part):
    return part is ORDERED or (isinstance(part, Fragment) and any(map(is_ordered, part.parts)))


def shrunk_fragment(part, still_fails):
    """Simplify a tree from the top down, as long as `still_fails` accepts the result."""
    if not isinstance(part, Fragment) or part is ORDERED:
        return part
    for candidate in part.simpler:
        if candidate != part and still_fails(candidate):
            return shrunk_fragment(candidate, still_fails)
    parts = list(part.parts)
    for at, child in enumerate(parts):

        def fails_with(new, at=at):
            return still_fails(replace(part, parts=(*parts[:at], new, *parts[at + 1 :])))

        parts[at] = shrunk_fragment(child, fails_with)
    return replace(part, parts=tuple(parts))
