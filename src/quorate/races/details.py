"""The messages of exceptions and the headers of responses, which do not decide a verdict.

They often have a date, a duration or the id of a process, so a difference proves nothing. But it may be the only sign
of a race. So the card names each one that was not the same in all runs.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

# These are part of the outcome, or follow from it.
_COMPARED_HEADERS: Final = ("location", "set-cookie", "content-length")
_DEPTH_MAX: Final = 3


class Details(NamedTuple):
    """Those of one response or exception."""

    # Such as "result 1", and its status or class.
    owner: tuple[str, str]
    # Names such as "result 1.headers.etag", with their values.
    fields: frozenset[tuple[str, str]]


def details_of(subject: str, value: Any, depth: int = _DEPTH_MAX) -> Iterator[Details]:
    """Yield the details of the responses and exceptions in a result."""
    if isinstance(value, BaseException):
        yield Details((subject, type(value).__name__), frozenset([(f"{subject}.message", str(value))]))
    elif isinstance(getattr(value, "status_code", None), int):
        headers = [(name.lower(), str(text)) for name, text in getattr(value, "headers", {}).items()]
        fields = [(f"{subject}.headers.{name}", text) for name, text in headers if name not in _COMPARED_HEADERS]
        yield Details((subject, str(value.status_code)), frozenset(fields))
    elif depth and isinstance(value, Mapping | list | tuple):
        for key, part in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from details_of(f"{subject}.{key}", part, depth - 1)


def varying_names(found: Iterable[Details]) -> set[str]:
    """Return the fields that differ although their request has ended with the same status or class."""
    first: dict[tuple[str, str], frozenset[tuple[str, str]]] = {}
    return {name for owner, fields in found for name, _ in fields ^ first.setdefault(owner, fields)}
