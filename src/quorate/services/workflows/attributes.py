"""The names and values by which lists find a run."""

from collections.abc import Mapping
from typing import Final, TypeAlias
from uuid import UUID

from quorate.kernel.errors import UsageError
from quorate.services.values import check_name

Attributes: TypeAlias = Mapping[str, str | int | UUID]

COUNT_MAX: Final = 8


def to_label(value: object, what: str) -> str:
    """Return the text of a name or an id. Raise UsageError for anything else."""
    return check_name(str(value) if isinstance(value, int | UUID) else value, what)  # type: ignore[arg-type]  # checked


def check_attributes(attributes: Attributes | None) -> dict[str, str] | None:
    """Return attributes as they are stored."""
    if attributes is None:
        return None
    if not isinstance(attributes, Mapping) or len(attributes) > COUNT_MAX:
        raise UsageError(f"attributes must be a dict with at most {COUNT_MAX} items, got {attributes!r}")
    names = (check_name(name, "the name of an attribute") for name in attributes)
    return {name: to_label(attributes[name], f"the attribute {name!r}") for name in names} or None
