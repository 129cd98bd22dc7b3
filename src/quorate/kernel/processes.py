"""State that each process has for itself, also where a simulator runs many processes in one interpreter.

A global object may keep a client, a pool or a lock. Its class declares those attributes with `per_process`, which
changes nothing until a simulator calls `separate`. From then on, each simulated process gets its own values at their
first use, and they end with it. Code outside the simulation keeps the values that it had.
"""

from collections.abc import Callable
from typing import Any, Final, TypeAlias

# The `id` of an object and the name of an attribute → the object, so that its `id` is not used again, and the value.
State: TypeAlias = dict[tuple[int, str], tuple[object, Any]]


class _Hooks:
    # Returns the state of the simulated process that runs now, or None.
    state: Callable[[], State | None] | None = None
    # Gets the URL of a cluster, or a directory. During a proof it returns the simulated cluster's URL, otherwise "".
    redirect: Callable[[str], str] = staticmethod(lambda _: "")


hooks: Final = _Hooks()


class _Attribute:
    def __init__(self, name: str, make: Callable[[Any], object], where: Callable[[Any], bool]) -> None:
        self._name, self._make, self._where = name, make, where

    def _state_for(self, owner: object) -> State | None:
        state = hooks.state() if hooks.state else None
        return state if state is not None and self._where(owner) else None

    def __get__(self, owner: object, _kind: object = None) -> Any:
        if owner is None or self._name not in vars(owner):
            raise AttributeError(self._name)
        first = vars(owner)[self._name]
        if (state := self._state_for(owner)) is None:
            return first
        key = id(owner), self._name
        return (state.get(key) or state.setdefault(key, (owner, self._make(first))))[1]

    def __set__(self, owner: object, value: object) -> None:
        if (state := self._state_for(owner)) is not None:
            state[id(owner), self._name] = owner, value
        if state is None or self._name not in vars(owner):
            vars(owner)[self._name] = value


_declared: Final[list[tuple[type, str, _Attribute]]] = []


def per_process(kind: type, where: Callable[[Any], bool] = lambda _: True, **makers: Callable[[Any], object]) -> None:
    """Declare attributes of the objects of a class. A maker gets the first value, and returns that of a new process."""
    _declared.extend((kind, name, _Attribute(name, make, where)) for name, make in makers.items())
    if hooks.state:
        separate(hooks.state)


def separate(state: Callable[[], State | None]) -> None:
    """Keep the declared attributes in the state of the running simulated process."""
    hooks.state = state
    while _declared:
        setattr(*_declared.pop(0))  # a later declaration replaces an earlier one
