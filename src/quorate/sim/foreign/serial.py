"""Gives plain objects a serial number as hash, instead of their address.

An object without its own `__eq__` and `__hash__` hashes by address, so the order of a set of such objects changes from
process to process. anyio cancels child scopes in that order, and connection pools close connections in it. While this
is active, an object that a host hashes for the first time gets the next serial number instead. Existing objects keep
their hash, and numbered ones keep their number afterwards, because they may be keys of a dict.

The class itself is not changed: `dataclass` and attrs look for `__hash__` in it to decide whether to make one. Only the
slot that `hash()` calls is replaced.
"""

import atexit
import builtins
import ctypes
import gc
import weakref
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from itertools import compress
from typing import Any, Final

from quorate.sim.running import running_incarnation

# Where `tp_hash` is in a type: behind the head, `ob_size` and twelve other pointers.
_SLOT_OFFSET: Final = object.__basicsize__ + 13 * ctypes.sizeof(ctypes.c_void_p)
_IS_HEAP_TYPE: Final = 1 << 9
# Their objects are hashed very often (a loop three times per step of a task), and only to look them up.
_EXEMPT_MODULES: Final = ("_thread", "quorate.sim.loop", "quorate.sim.thread_loop", "quorate.sim.world")


class _Birth(weakref.ref[Any]):
    """The hash of one living object."""

    __slots__ = ("key", "number")

    key: int
    number: int


# By `id`.
_births: Final[dict[int, _Birth]] = {}
# `id` of each object that existed when a run began; `install` keeps them alive, so that no new object gets such an id.
_existing: Final[set[int]] = set()


def _remember(one: Any, number: int) -> None:
    birth = _births[id(one)] = _Birth(one, _forget)
    birth.key, birth.number = id(one), number


def _forget(birth: _Birth) -> None:
    _births.pop(birth.key, None)


def _hash(one: Any) -> int:
    birth = _births.get(id(one))
    if birth is not None:
        return birth.number
    incarnation = running_incarnation()
    if incarnation is None or id(one) in _existing:
        number = object.__hash__(one)
    else:
        number = incarnation.host.world.scheduler.serial()
    _remember(one, number)
    return number


def _slot(kind: type) -> ctypes.c_void_p:
    return ctypes.c_void_p.from_address(id(kind) + _SLOT_OFFSET)


_CALLBACK: Final = ctypes.PYFUNCTYPE(ctypes.c_ssize_t, ctypes.py_object)(_hash)
_BY_BIRTH: Final = ctypes.cast(_CALLBACK, ctypes.c_void_p).value
_BY_ADDRESS: Final = _slot(object).value


def _replace(kind: Any) -> None:
    """Make a class hash by serial number, if it hashes by address and its objects support weak references."""
    if (
        _slot(kind).value == _BY_ADDRESS
        and kind.__flags__ & _IS_HEAP_TYPE
        and kind.__weakrefoffset__
        and not issubclass(kind, type)
        and vars(kind).get("__module__") not in _EXEMPT_MODULES
    ):
        _slot(kind).value = _BY_BIRTH


def _restore(kept: Collection[int] = ()) -> None:
    """Make all classes hash by address again, except those with the given `id`."""
    for kind in _all_classes():
        if _slot(kind).value == _BY_BIRTH and id(kind) not in kept:
            _slot(kind).value = _BY_ADDRESS


def _all_classes() -> list[Any]:
    # By `id`, because a metaclass may define equality, and one in `typing` warns when it is used.
    found: dict[int, Any] = {id(object): object}
    rest: list[Any] = [object]
    while rest:
        for kind in type.__subclasses__(rest.pop()):
            if id(kind) not in found:
                found[id(kind)] = kind
                rest.append(kind)
    return list(found.values())


def install(undo: list[Callable[[], None]]) -> list[Any]:
    """Replace the slot of all classes, including those created later; return the existing objects.

    Complexity: O(objects).
    """
    kinds = _all_classes()
    for kind in kinds:
        _replace(kind)
    numbered = {id(kind) for kind in kinds if _slot(kind).value == _BY_BIRTH}
    # Frozen objects would not be listed, and their hash would change.
    gc.unfreeze()
    objects = gc.get_objects()
    objects = list(compress(objects, map(numbered.__contains__, map(id, map(type, objects)))))
    ids = set(map(id, objects))
    ids -= _existing
    _existing.update(ids)
    build = builtins.__build_class__

    def build_class(function: Any, name: str, /, *bases: Any, **keywords: Any) -> Any:
        made = build(function, name, *bases, **keywords)
        if isinstance(made, type):
            _replace(made)
        return made

    def restore() -> None:
        builtins.__build_class__ = build
        _existing.difference_update(ids)
        objects.clear()
        # Numbered objects that still exist may be keys of a dict, so their classes keep using the numbers.
        for birth in list(_births.values()):
            one = birth()
            if one is None or birth.number == object.__hash__(one):
                _forget(birth)
        # A copy, because an object that dies meanwhile removes its entry.
        _restore({id(type(birth())) for birth in list(_births.values())})

    builtins.__build_class__ = build_class
    undo.append(restore)
    return objects


@contextmanager
def serial_hashes() -> Iterator[None]:
    """Number the objects that hosts hash inside this block. Worlds with `patch` do this by themselves."""
    undo: list[Callable[[], None]] = []
    install(undo)
    try:
        yield
    finally:
        undo.pop()()


# At exit the interpreter destroys this module before the last objects.
atexit.register(_restore)
