"""The type of the arrays of each other type, and their functions. It is loaded after the modules of those types."""

from collections.abc import Callable
from typing import Any

from quorate.sqlbase.values.aggregates import Collector
from quorate.sqlbase.values.array_text import (
    GAP_MAX,
    dumped,
    flattened,
    literal_of,
    mapped,
    packed,
    read_literal,
    shape_of,
    unpacked,
)
from quorate.sqlbase.values.forms import FORMS, ValueForm, form_of, same
from quorate.sqlbase.values.signatures import declare, function
from quorate.sqlbase.values.sizes import check_length, checked_join
from quorate.sqlbase.values.types import sql_error


def _array_form(name: str, element: ValueForm) -> ValueForm:
    key, decode, fit = element.sort_key or same, element.decode, element.fit

    def unpack(form: str) -> list[Any]:
        return unpacked(form, name)

    def sort_key(form: str) -> Any:
        items = unpack(form)
        shape = shape_of(items)
        return tuple((1,) if one is None else (0, key(one)) for one in flattened(items)), len(shape), *shape

    def fit_all(form: str, *modifiers: int) -> str:
        return dumped(mapped(lambda one: fit(one, *modifiers), unpack(form))) if fit else form

    return ValueForm(
        parse=lambda text: packed(mapped(element.parse, read_literal(text))),
        show=lambda form: literal_of(mapped(element.show, unpack(form))),
        decode=(lambda form: mapped(decode, unpack(form))) if decode else unpack,
        sort_key=sort_key,
        fit=fit_all if fit else None,
        unpack=unpack,
        pack=packed,
    )


FORMS.update({f"{name}[]": _array_form(name, element) for name, element in FORMS.items()})


def _element_type(types: str) -> str:
    return types.partition(",")[0].removesuffix("[]")


def _hashable(key: Any) -> Any:
    return tuple(map(_hashable, key)) if isinstance(key, list | tuple) else key


def _identity(types: str) -> Callable[[Any], Any]:
    """Return a function whose results are equal if two elements are, as 1.0 and 1.00. NULL stays None."""
    name = _element_type(types)
    if name == "json":
        raise sql_error("42883", "could not identify an equality operator for type json")
    key = form_of(name).sort_key
    return same if key is None or name == "text" else lambda one: None if one is None else _hashable(key(one))


def _members(types: str, form: str) -> set[Any]:
    return set(map(_identity(types), flattened(unpacked(form))))


def _one_dimension(form: str | None, types: str = "", sqlstate: str = "0A000") -> list[Any]:
    items = unpacked(form or "[]", types)
    if len(shape_of(items)) > 1:
        raise sql_error(sqlstate, "argument must be empty or one-dimensional array")
    return items


# -- construction --------


@function("array_of(element...) -> array", is_strict=False)
def _array_of(*elements: Any) -> str:
    return dumped(elements)


@function("array_of_arrays(array...) -> array", is_strict=False)
def _array_of_arrays(*forms: str | None) -> str:
    return packed([unpacked(form or "[]") for form in forms], "2202E")


@function("array_agg(element) -> array", role="aggregate", is_strict=False)
class _Elements(Collector):
    def value(self) -> str | None:
        return dumped([row[0] for row in self.rows]) if self.rows else None


@function()
def _array_stack(collected: str) -> str:
    forms = unpacked(collected)
    if None in forms:
        raise sql_error("22004", "cannot accumulate null arrays")
    if "[]" in forms:
        raise sql_error("2202E", "cannot accumulate empty arrays")
    return _array_of_arrays(*forms)


declare("array_agg(array) -> array", "pg_array_stack(pg_elements({all}){over})", "aggregate")


@function("|| array_cat(array, array) -> array", is_strict=False)
def _array_cat(left: str | None, right: str | None) -> str | None:
    first, second = unpacked(left or "[]"), unpacked(right or "[]")
    if not first or not second:
        return right if second or left is None else left
    excess = len(shape_of(first)) - len(shape_of(second))
    return packed(([first] if excess < 0 else first) + ([second] if excess > 0 else second), "2202E")


@function("|| array_append(array, element) -> array", is_strict=False)
def _array_append(form: str | None, element: Any) -> str:
    return dumped([*_one_dimension(form, sqlstate="22000"), element])


@function("|| array_prepend(element, array) -> array", is_strict=False)
def _array_prepend(element: Any, form: str | None) -> str:
    return dumped([element, *_one_dimension(form, sqlstate="22000")])


# -- comparison --------


@function("@> arraycontains(array, array) -> bool", with_types=True)
def _array_contains(types: str, whole: str, part: str) -> bool:
    return _members(types, part) <= _members(types, whole) - {None}


@function("<@ arraycontained(array, array) -> bool", with_types=True)
def _array_contained(types: str, part: str, whole: str) -> bool:
    return _array_contains(types, whole, part)


@function("&& arrayoverlap(array, array) -> bool", with_types=True)
def _array_overlap(types: str, left: str, right: str) -> bool:
    return not _members(types, left).isdisjoint(_members(types, right) - {None})


def _places(types: str, form: str, element: Any) -> list[int]:
    identity = _identity(types)
    wanted = identity(element)
    return [place for place, one in enumerate(_one_dimension(form, types), 1) if identity(one) == wanted]


@function(
    "array_position(array, element) -> int4",
    "array_position(array, element, int4) -> int4",
    is_strict=False,
    with_types=True,
)
def _array_position(types: str, form: str | None, element: Any, start: int | None = 1) -> int | None:
    if start is None:
        raise sql_error("22004", "initial position must not be null")
    return next((place for place in _places(types, form or "[]", element) if place >= start), None)


@function("array_positions(array, element) -> int4[]", is_strict=False, with_types=True)
def _array_positions(types: str, form: str | None, element: Any) -> str | None:
    return form and dumped(_places(types, form, element))


@function("array_remove(array, element) -> array", is_strict=False, with_types=True)
def _array_remove(types: str, form: str | None, element: Any) -> str | None:
    places = set(_places(types, form or "[]", element))
    return form and dumped([one for place, one in enumerate(unpacked(form), 1) if place not in places])


@function("array_replace(array, element, element) -> array", is_strict=False, with_types=True)
def _array_replace(types: str, form: str | None, old: Any, new: Any) -> str | None:
    def replaced(one: Any) -> Any:
        return list(map(replaced, one)) if isinstance(one, list) else new if identity(one) == identity(old) else one

    if form is None:
        return None
    identity = _identity(types)
    items = replaced(unpacked(form, types))
    check_length(sum(len(item) for item in flattened(items) if isinstance(item, str | bytes)))
    return dumped(items)


# -- parts and sizes --------


@function("subscript(array, int4...) -> element", with_types=True)
def _array_element(types: str, form: str, *places: int) -> Any:
    found: Any = unpacked(form, types)
    for place in places:
        found = found[place - 1] if isinstance(found, list) and 1 <= place <= len(found) else None
    return None if isinstance(found, list) else found


@function("array_slice(array, int4, int4...) -> array")
def _array_slice(form: str, *bounds: int) -> str:
    def cut(items: list[Any], low: int, high: int, *rest: int) -> list[Any]:
        return [cut(one, *rest) if rest else one for one in items[max(low - 1, 0) : max(high, 0)]]

    if len(bounds) % 2:
        raise sql_error("42883", "array_slice takes a lower and an upper bound for each dimension")
    items = unpacked(form)
    return packed(cut(items, *bounds) if len(bounds) <= 2 * len(shape_of(items)) else [])


@function("with_array_slice(array, array, int4, int4) -> array", is_strict=False)
def _with_slice(form: str | None, new: str | None, low: int | None, high: int | None) -> str | None:
    """Compute `SET a[low:high] = new`. An open slice ends at the largest int4."""
    if low is None or high is None:
        raise sql_error("22004", "array subscript in assignment must not be null")
    if new is None:
        return form or "[]"
    items, values = _one_dimension(form), flattened(unpacked(new))
    high = len(items) if high == 2**31 - 1 else high
    if not 0 <= high - low < len(values):
        raise sql_error("2202E", "the slice is empty, or longer than the source array")
    if not 1 <= low <= (len(items) + GAP_MAX if items else 1):
        raise sql_error("0A000", f"cannot assign the element {low} of {len(items)}; an array begins at 1")
    return dumped(items[: low - 1] + [None] * (low - 1 - len(items)) + values[: high - low + 1] + items[high:])


@function("with_subscript(array, element, int4...) -> array", is_strict=False)
def _with_element(form: str | None, element: Any, *places: int) -> str | None:
    """Compute `SET a[place] = element`."""
    if len(places) == 1:
        return _with_slice(form, dumped([element]), places[0], places[0])
    row = items = unpacked(form or "[]")
    shape = shape_of(items)
    if len(shape) != len(places) or not all(1 <= (at or 0) <= size for at, size in zip(places, shape, strict=True)):
        raise sql_error("2202E", "array subscript out of range")
    for place in places[:-1]:
        row = row[place - 1]
    row[places[-1] - 1] = element
    return dumped(items)


@function("trim_array(array, int4) -> array")
def _trim_array(form: str, count: int) -> str:
    items = unpacked(form)
    if not 0 <= count <= len(items):
        raise sql_error("2202E", f"number of elements to trim must be between 0 and {len(items)}")
    return dumped(items[: len(items) - count])


@function("unnest(array) -> element", role="set")
def _unnest(form: str) -> str:
    return dumped(flattened(unpacked(form))) if form.startswith("[[") else form


@function("array_length array_upper(array, int4) -> int4")
def _array_length(form: str, dimension: int) -> int | None:
    return dict(enumerate(shape_of(unpacked(form)), 1)).get(dimension)


declare("array_lower(array, int4) -> int4", "min(pg_array_length({0}, {1}), 1)")


@function("generate_subscripts(array, int4) -> int4", role="set")
def _generate_subscripts(form: str, dimension: int) -> str:
    return dumped(list(range(1, (_array_length(form, dimension) or 0) + 1)))


@function("cardinality(array) -> int4")
def _cardinality(form: str) -> int:
    return len(flattened(unpacked(form)))


@function("array_ndims(array) -> int4")
def _array_ndims(form: str) -> int | None:
    return len(shape_of(unpacked(form))) or None


@function("array_dims(array) -> text")
def _array_dims(form: str) -> str | None:
    return "".join(f"[1:{length}]" for length in shape_of(unpacked(form))) or None


@function(
    "array_to_string(array, text) -> text",
    "array_to_string(array, text, text) -> text",
    is_strict=False,
    with_types=True,
)
def _array_to_string(types: str, form: str | None, separator: str | None, null: str | None = None) -> str | None:
    if form is None or separator is None:
        return None
    show = form_of(_element_type(types)).show
    texts = (null if one is None else show(one) for one in flattened(unpacked(form, types)))
    return checked_join(separator, [text for text in texts if text is not None])
