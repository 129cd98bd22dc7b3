"""A digest of all that computes the arguments in a workflow, which tells a deployment from a nondeterministic replay.

It covers the function and what that names, at any depth: the application's functions and classes, constants and
settings, and the versions of libraries. It leaves out the bodies of steps, comments, line numbers and paths, so that
most deployments keep it.

The value of a constant may differ between processes without a deployment. So the order of its parts is left out, which
may come from a set, and so is a value that belongs to one process (see `constants`).
"""

import contextlib
import contextvars
import dis
import enum
import functools
import importlib
import importlib.util
import sys
import types
import typing
from collections.abc import Callable, Iterator
from typing import Any, Final

from quorate.base.payloads import shape_of
from quorate.services.argument_digests import captured_by, hash_texts, scalar_text
from quorate.services.workflows.constants import codes_in, deployed_part

# Raise it when the digests of arguments change, so that stored ones count as those of other code.
_VERSION: Final = "1"
_DEPTH_MAX: Final = 8
# The attributes through which decorators, descriptors and field definitions of libraries hold the application's code.
_LINKS: Final = ("__wrapped__", "__func__", "fget", "func", "registry", "default", "default_factory", "factory")
_CLASS_DATA: Final = ("__struct_defaults__", "__pydantic_fields__")


def code_digest(function: Callable[..., object]) -> str:
    """Return the digest of a workflow's function, with the present values of its constants."""
    return _Reach(function).digest()


def context_variables_of(function: Callable[..., object]) -> set[str]:
    """Return the names of the context variables that a function names, also through other code of the application."""
    return {value.name for value in values_named_by(function) if type(value) is contextvars.ContextVar}


def values_named_by(function: Callable[..., object]) -> list[object]:
    """Return the objects that a function names, also through other code of the application, but not through steps."""
    reach = _Reach(function)
    reach.digest()
    return [value for _, value in reach._texts.values()]


def _package_of(module: object) -> str:
    return str(module).partition(".")[0]


def _literal(value: object) -> str:
    if isinstance(value, frozenset):
        return repr(sorted(map(_literal, value)))
    return "code" if isinstance(value, types.CodeType) else repr(value)


class _Reach:
    def __init__(self, function: Callable[..., object]) -> None:
        self._function = function
        self._is_own_package = {_package_of(getattr(function, "func", function).__module__): True, "quorate": False}
        # Functions and classes by id, and those of them that have not been described yet.
        self._found: dict[int, object] = {}
        self._waiting: list[Any] = []
        self._texts: dict[object, tuple[str, object]] = {}

    def digest(self) -> str:
        texts = {self._text(self._function, ())}
        if isinstance(self._function, types.FunctionType):
            self._add(self._function)
        while self._waiting:
            one, parts = self._waiting.pop(), list[str]()
            with contextlib.suppress(Exception):  # such as an annotation that cannot be evaluated; the rest counts
                parts.extend(self._of_class(one) if isinstance(one, type) else self._of_function(one))
            texts.add(hash_texts([one.__qualname__, *parts]))
        return hash_texts([_VERSION, *sorted(texts)])[:8]

    def _add(self, definition: object) -> None:
        if id(definition) not in self._found:
            self._found[id(definition)] = definition
            self._waiting.append(definition)

    def _is_own(self, module: object) -> bool:
        if (package := _package_of(module)) not in self._is_own_package:
            place = ""
            with contextlib.suppress(ImportError, ValueError):
                place = str(importlib.util.find_spec(package))
            is_library = package in sys.stdlib_module_names or "site-packages" in place or "dist-packages" in place
            self._is_own_package[package] = not is_library
        return self._is_own_package[package]

    def _global(self, variables: dict[str, Any], name: str) -> object:
        return deployed_part(variables.get(name), variables, name, self._is_own)

    def _of_function(self, function: types.FunctionType) -> Iterator[str]:
        codes = list(codes_in(function.__code__))
        names = tuple(sorted({name for code in codes for name in code.co_names}))
        used = captured_by(function) | {
            "*": dict(enumerate(function.__defaults__ or ())),
            "**": function.__kwdefaults__,
        }
        for code in codes:
            yield from (code.co_code.hex(), *code.co_names, *map(_literal, code.co_consts))
            steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
            for index, step in enumerate(steps):
                if step.opname in {"LOAD_GLOBAL", "LOAD_NAME"} and not step.argval.startswith("__"):
                    used[step.argval] = self._global(function.__globals__, step.argval)
                elif step.opname == "IMPORT_NAME" and ((level := steps[index - 2].argval) or self._is_own(step.argval)):
                    with contextlib.suppress(Exception):
                        module = importlib.__import__(
                            step.argval, function.__globals__, None, steps[index - 1].argval, level
                        )
                        used[f"import {len(used)}"] = module
        yield from (self._text(value, names) for value in used.values())
        yield self._text(typing.get_type_hints(function), ())

    def _of_class(self, cls: type) -> Iterator[str]:
        for base in (base for base in cls.__mro__ if self._is_own(base.__module__)):
            variables = getattr(sys.modules.get(base.__module__), "__dict__", {})
            for name, member in sorted(vars(base).items()):
                is_internal = name.startswith("_") and name.endswith("_")
                is_method = isinstance(member, types.FunctionType) and not name.startswith("__annotate")
                if is_method or not is_internal:
                    part = deployed_part(member, variables, f"{base.__qualname__}.{name}", self._is_own)
                    yield name + self._text(part, ())
        yield from (self._text(getattr(cls, name, None), ()) for name in _CLASS_DATA)
        shape = shape_of(cls)
        yield self._text(shape.subclasses(), ())
        yield from (field.name + self._text(field.kind, ()) for field in shape.fields)

    def _text(self, value: object, names: tuple[str, ...], depth: int = _DEPTH_MAX) -> str:
        """Describe a value, of which some code may read the attributes `names`."""
        if not depth:
            return ""
        if (key := (id(value), names, depth)) not in self._texts:
            label, parts = "", list[tuple[object, object]]()
            with contextlib.suppress(Exception):  # a proxy may raise anything
                label, parts = self._split(value, names)
            names = names if depth > _DEPTH_MAX - 3 else ()  # a proxy has every attribute, at every depth
            texts = [self._text(name, (), depth - 1) + self._text(part, names, depth - 1) for name, part in parts]
            self._texts[key] = hash_texts([label, *sorted(texts)]), value
        return self._texts[key][0]

    def _split(self, value: Any, names: tuple[str, ...]) -> tuple[str, list[tuple[object, object]]]:
        """Return a label and the named parts of a value."""
        cls = type(value)
        if isinstance(value, enum.Enum):
            return str(value.name), [(cls, value.value)]
        if (text := scalar_text(value)) is not None:
            return text, []
        if isinstance(value, dict | types.MappingProxyType):
            return "{}", list(value.items())
        if isinstance(value, list | tuple | set | frozenset):
            return "[]", [(cls, part) for part in value]
        if origin := typing.get_origin(value):
            return "annotation", [(origin, typing.get_args(value))]
        if _package_of(cls.__module__) == "quorate":  # of a step or a child, only the type of its result counts
            return cls.__name__, [(vars(value).get("args"), hasattr(cls, "result_type") and value.result_type)]
        if isinstance(value, types.ModuleType):
            if self._is_own(value.__name__):
                return "module", [(name, self._global(vars(value), name)) for name in names if name in vars(value)]
            return self._library(value.__name__), []
        if isinstance(value, type | types.FunctionType):
            if not self._is_own(value.__module__):
                return self._library(value.__module__) + value.__qualname__, []
            self._add(value)
            return value.__qualname__, [(name, vars(value).get(name)) for name in _LINKS]
        return "object", [("class", cls), *self._attributes(value, names)]

    def _attributes(self, value: Any, names: tuple[str, ...]) -> list[tuple[object, object]]:
        cls, stored = type(value), getattr(value, "__dict__", {})
        if self._is_own(cls.__module__):
            wanted = [*stored, *(name for base in cls.__mro__ for name in vars(base).get("__slots__", ()))]
        elif cls in (functools.partial, types.MethodType, range) or cls.__module__ in {"re", "string"}:
            wanted = [*_LINKS, "args", "keywords", "__self__", "start", "stop", "step", "pattern", "template"]
        else:
            wanted = [*(name for name in _LINKS if name in stored or hasattr(cls, name)), *stored.keys() & names]
        # Settings such as Django's are loaded on first use.
        return [(name, getattr(value, name, None)) for name in {*wanted, *filter(str.isupper, names)}]

    def _library(self, module: str) -> str:
        package = _package_of(module)
        version = getattr(sys.modules.get(package), "__dict__", {}).get("__version__")
        return package if package == "quorate" else f"{package} {version}"
