"""Converts the values of `HStoreField`, as the adapters do that Django would register with psycopg."""

from typing import Any

from quorate.base.sqlvalues import hstores, library


def has_dict(values: Any) -> bool:
    """Return whether a sequence of parameters has a dictionary, perhaps in an array."""
    return isinstance(values, list | tuple) and any(type(one) is dict or has_dict(one) for one in values)


def with_hstores(value: Any) -> Any:
    """Replace the dictionaries in a list of parameters."""
    if type(value) is dict:
        return library.TypedValue("hstore", hstores.hstore_of_dict(value))
    return list(map(with_hstores, value)) if has_dict(value) else value


def is_hstore(field: Any) -> bool:
    """Return whether a field has the type hstore, or an array of it."""
    while getattr(field, "base_field", None) is not None:
        field = field.base_field
    return any(kind.__name__ == "HStoreField" for kind in type(field).__mro__)  # its module needs psycopg


def with_dicts(value: Any, *_: object) -> Any:
    """Convert the result of such a field."""
    if isinstance(value, list):
        return list(map(with_dicts, value))
    return hstores.dict_of_hstore(value) if isinstance(value, str) else value
