"""What steps and workflows have in common: a name, and the types of their arguments and results."""

import contextlib
import functools
import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from quorate.kernel.annotations import hint_of, signature_of
from quorate.kernel.errors import UsageError
from quorate.services.values import check_name, check_type, decode
from quorate.services.workflows import arguments
from quorate.services.workflows.history import to_data


class Definition:
    """A function whose arguments and result are stored."""

    def __init__(self, function: Callable[..., Any], name: str | None) -> None:
        functools.update_wrapper(typing.cast("Any", self), function, updated=())
        self.function = function
        self.name = check_name(getattr(function, "__name__", "") if name is None else name, "name")
        self._signature = signature_of(function)
        self._types: dict[str, Any] = {}
        self._is_checked = False
        # The number of positional arguments and the keywords of the last call that fitted.
        self._fitting_shape: tuple[object, ...] = ()
        with contextlib.suppress(NameError):  # the annotation may name a later class; then the first call checks it
            self._check_result_type()

    def _check_result_type(self) -> None:
        if not self._is_checked:
            check_type(self.result_type, f"the result of {self.name!r}")
            self._is_checked = True

    def _type_of(self, name: str) -> Any:
        # Evaluated late, because annotations may name classes that are defined after the function.
        if name not in self._types:
            self._types[name] = hint_of(self.function, name)
        return self._types[name]

    @functools.cached_property
    def result_type(self) -> Any:
        """The annotation of the result."""
        return self._type_of("return")

    def _check_arguments(self, /, *args: object, **options: object) -> None:
        if (shape := (len(args), *options)) == self._fitting_shape:
            return
        try:
            self._signature.bind(*args, **options)
        except TypeError as cause:
            raise UsageError(f"the arguments do not fit {self.name}{self._signature}: {cause}") from None
        self._fitting_shape = shape

    def _pass_on(self, other: Callable[..., Any], args: Sequence[object], kwargs: Mapping[str, object]) -> Any:
        """Call a function with the arguments of a call, including the defaults, and by position where possible."""
        call = self._signature.bind(*args, **kwargs)
        call.apply_defaults()
        return other(*call.args, **call.kwargs)

    def _encode_call(self, args: Sequence[object], kwargs: Mapping[str, object] | None) -> msgspec.Raw:
        what = f"the arguments of {self.name!r}"

        def to_json(value: object, name: str) -> msgspec.Raw:
            return to_data(value, what, self._type_of(name))

        self._check_arguments(*args, **(kwargs or {}))
        data = to_data(arguments.pack(*arguments.convert(self._signature, args, kwargs or {}, to_json)), what)
        self._decode_call(data)
        return data

    def _decode_call(self, data: msgspec.Raw) -> tuple[list[Any], dict[str, Any]]:
        def from_json(value: msgspec.Raw, name: str) -> Any:
            return decode(value, self._type_of(name), f"the argument {name!r} of {self.name!r}")

        args, kwargs = arguments.unpack(data)
        self._check_arguments(*args, **kwargs)
        return arguments.convert(self._signature, args, kwargs, from_json)
