"""Decorated functions: keys that are made of their arguments, and the type of their results."""

import contextlib
import functools
import inspect
import re
import string
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from quorate.kernel.annotations import hint_of, signature_of
from quorate.kernel.errors import UsageError
from quorate.services.argument_digests import digests_by_name
from quorate.services.values import check_type, decode, encode

KEY_BYTES_MAX: Final = 300


class Signature:
    """An async function with templates such as "charge:{order.id}"."""

    def __init__(self, function: Callable[..., Any], templates: Sequence[str]) -> None:
        if not inspect.iscoroutinefunction(function):
            raise UsageError(f"the function must be async, got {function!r}; for plain functions use quorate.sync")
        self.name = function.__name__
        self._function, self._templates = function, templates
        self._signature = signature_of(function)
        for template in templates:
            for _, field, _, _ in string.Formatter().parse(template):
                if field is not None and re.split(r"[.\[]", field)[0] not in self._signature.parameters:
                    raise UsageError(f"{{{field}}} in {template!r} must name a parameter of {self.name}()")
        with contextlib.suppress(NameError):  # the annotation may name a later class; then the first call checks it
            _ = self._result_type

    def keys(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> list[str]:
        """Fill in the templates with the arguments of a call."""
        _ = self._result_type  # an annotation that cannot be evaluated must fail before the function has any effect
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        keys = [template.format_map(bound.arguments) for template in self._templates]
        for key in keys:
            if not 1 <= len(key.encode()) <= KEY_BYTES_MAX:
                raise UsageError(f"a key or tag must have 1 to {KEY_BYTES_MAX} bytes, got {len(key.encode())}")
            if " object at 0x" in key:
                raise UsageError(f"a key must be the same in all processes, got {key!r}; use an attribute such as id")
        return keys

    def digests(self, args: tuple[Any, ...], kwargs: dict[str, Any], ignored: Collection[str]) -> dict[str, str]:
        """Return the digests of the arguments of a call."""
        return digests_by_name(self._signature.bind(*args, **kwargs), ignored)

    def check_parameters(self, names: Sequence[str], what: str) -> None:
        """Raise UsageError unless the function has parameters with some names."""
        if isinstance(names, str) or not set(names) <= self._signature.parameters.keys():
            raise UsageError(f"{what} must be a list of parameters of {self.name}(), got {names!r}")

    @functools.cached_property
    def _result_type(self) -> Any:
        kind = hint_of(self._function, "return", include_extras=False)
        check_type(kind, f"the result of {self.name}()")
        return kind

    def encode(self, result: object) -> bytes:
        """Return a result as JSON. Raise BadPayload if it does not fit the function's own annotation."""
        data = encode(result, f"the result of {self.name}()", self._result_type)
        self.decode(data)
        return data

    def decode(self, data: bytes) -> Any:
        """Return a stored result."""
        return decode(data, self._result_type, f"the result of {self.name}()")
