"""Models of registers, key-value pairs, counters and append-only lists."""

from collections.abc import Hashable, Mapping

from quorate.check.history import BadHistory, Operation, freeze, show, thaw
from quorate.check.models.model import REFUSED, Model, State, number_of, pair_of, together


def _is_refused(operation: Operation) -> bool:
    """Return whether a conditional write reported that its condition did not hold."""
    return operation.outcome == "ok" and operation.result == REFUSED


def _compare_and_set(state: State, operation: Operation) -> tuple[State, ...]:
    expected, value = pair_of(operation)
    if operation.outcome == "info":
        return (value,) if state == expected else (state,)
    if _is_refused(operation):
        return () if state == expected else (state,)
    return (value,) if state == expected else ()


def _register_step(state: State, operation: Operation) -> tuple[State, ...]:
    match operation.f:
        case "read":
            return (state,) if operation.outcome == "info" or operation.result == state else ()
        case "write":
            return (operation.value,)
        case _:
            return _compare_and_set(state, operation)


def register(initial: object = None) -> Model:
    """Return the model of one value: read, write. Each key is a separate register."""
    return Model(
        name="register",
        initial=freeze(initial),
        step=_register_step,
        functions=("read", "write"),
        readonly=("read",),
    )


def cas_register(initial: object = None) -> Model:
    """Return a register with cas [from, to], which returns false if the value was not `from`."""
    return Model(
        name="cas-register",
        initial=freeze(initial),
        step=_register_step,
        functions=("read", "write", "cas"),
        readonly=("read",),
        refusable=("cas",),
    )


# State of a key: its value (None if absent), its version if a client saw it, and a lower bound for unseen versions.
_Pair = tuple[Hashable, int | None, int]


def _written(state: _Pair, value: Hashable) -> _Pair:
    """Return the state after a write: a new unseen version, greater than all seen ones."""
    _, known, bound = state
    return value, None, bound if known is None else known


def _with_version(state: _Pair, version: object) -> _Pair | None:
    """Return the state with this version, or None if the version is impossible."""
    value, known, bound = state
    if known is not None:
        return state if known == version else None
    if isinstance(version, int) and not isinstance(version, bool) and version > bound:
        return value, version, bound
    return None


def _put_if_version(state: _Pair, operation: Operation) -> tuple[_Pair, ...]:
    version, value = pair_of(operation)
    # Version 0 means an absent key.
    seen = state if version == 0 and state[0] is None else _with_version(state, version)
    if operation.outcome == "info":
        return (state,) if seen is None else (_written(seen, value), state)
    if _is_refused(operation):
        # An unseen version may differ from the given one.
        return (state,) if state[1] is None or seen is None else ()
    return () if seen is None else (_written(seen, value),)


def _add(state: _Pair, operation: Operation) -> tuple[_Pair, ...]:
    amount = number_of(operation, default=1)
    value = state[0] if state[0] is not None else 0
    if not isinstance(value, int):
        return ()
    total = value + amount
    is_told = operation.f == "increment" and operation.outcome == "ok" and operation.result is not None
    return () if is_told and operation.result != total else (_written(state, total),)


def _get(state: _Pair, operation: Operation) -> tuple[_Pair, ...]:
    if operation.outcome == "info":
        return (state,)
    if operation.f != "get_version":
        return (state,) if operation.result == state[0] else ()
    if not isinstance(operation.result, tuple) or len(operation.result) != 2:
        raise BadHistory(f"get_version needs a [value, version] pair as its result: {operation}")
    value, version = operation.result
    if value != state[0]:
        return ()
    seen = state if value is None else _with_version(state, version)
    return () if seen is None else (seen,)


def _kv_step(state: State, operation: Operation) -> tuple[State, ...]:
    assert isinstance(state, tuple), "a key's state is a triple"
    value, known, bound = state
    pair: _Pair = (value, known, bound)
    match operation.f:
        case "read" | "get" | "get_version":
            return _get(pair, operation)
        case "write" | "put":
            return (_written(pair, operation.value),)
        case "delete":
            return (_written(pair, None),)
        case "add" | "increment":
            return _add(pair, operation)
        case "append":
            if not isinstance(operation.value, str):
                raise BadHistory(f"append needs a string as its value: {operation}")
            held = "" if value is None else value
            return (_written(pair, held + operation.value),) if isinstance(held, str) else ()
        case "put_if_absent":
            if operation.outcome == "info":
                return (_written(pair, operation.value) if value is None else pair,)
            if _is_refused(operation):
                return () if value is None else (pair,)
            return (_written(pair, operation.value),) if value is None else ()
        case "put_if_version":
            return _put_if_version(pair, operation)
        case _:
            after = _compare_and_set(value, operation)
            # A refused cas keeps the version. A successful one creates a new version, even for an equal value.
            if _is_refused(operation) or (operation.outcome == "info" and value != pair_of(operation)[0]):
                return (pair,) if after else ()
            return tuple(_written(pair, new) for new in after)


def _describe_kv(state: State) -> str:
    assert isinstance(state, tuple), "a key's state is a triple"
    value, known, _ = state
    words = "absent" if value is None else show(value)
    return words if known is None else f"{words} at version {known}"


def key_value(initial: object = None) -> Model:
    """Return the model of a store with independent keys, which are absent (null) or have an initial value at first.

    get or read → value or null; get_version → [value, version]; put or write; delete; put_if_absent → false if there
    was a value; put_if_version [version, value] → false on conflict, where version 0 means absent; cas [from, to] →
    false if the value was not `from`, where null means absent; add n, whose result is not checked; increment n → the
    new total; append, of a string to a string. Versions increase with every write; the model infers them from results.
    """
    return Model(
        name="kv",
        initial=(freeze(initial), None, 0),
        step=_kv_step,
        functions=(
            "get", "read", "get_version", "put", "write", "delete", "put_if_absent", "put_if_version", "cas", "add",
            "increment", "append",
        ),
        readonly=("get", "read"),
        refusable=("cas", "put_if_absent", "put_if_version"),
        describe=_describe_kv,
    )  # fmt: skip


def _text_step(state: State, operation: Operation) -> tuple[State, ...]:
    if operation.f == "get":
        return (state,) if operation.outcome == "info" or operation.result == state else ()
    if not isinstance(operation.value, str):
        raise BadHistory(f"{operation.f} needs a string as its value: {operation}")
    return (operation.value if operation.f == "put" else f"{state}{operation.value}",)


def put_get_append() -> Model:
    """Return the model of Porcupine's store of strings, in which every key is the empty string at first."""
    return Model(
        name="put-get-append", initial="", step=_text_step, functions=("put", "get", "append"), readonly=("get",)
    )


def _counter_step(state: State, operation: Operation) -> tuple[State, ...]:
    assert isinstance(state, int), "a counter is an integer"
    if operation.f == "read":
        return (state,) if operation.outcome == "info" or operation.result == state else ()
    total = state + number_of(operation, default=1)
    is_told = operation.f == "increment" and operation.outcome == "ok" and operation.result is not None
    return () if is_told and operation.result != total else (total,)


def counter(initial: int = 0) -> Model:
    """Return the model of a counter: read → total; add n (result not checked); increment n → the new total."""
    return Model(
        name="counter",
        initial=initial,
        step=_counter_step,
        functions=("read", "add", "increment"),
        readonly=("read",),
    )


def _append_step(state: State, operation: Operation) -> tuple[State, ...]:
    assert isinstance(state, tuple), "a list is frozen as a tuple"
    if operation.f == "read":
        result = () if operation.result is None else operation.result
        return (state,) if operation.outcome == "info" or result == state else ()
    return ((*state, operation.value),)


def append_register() -> Model:
    """Return the model of a list: append v, read → the whole list (null for the empty one)."""
    return Model(
        name="append-register",
        initial=(),
        step=_append_step,
        functions=("read", "append"),
        readonly=("read",),
    )


def _items_of(value: object, operation: Operation) -> list[tuple[str, Hashable]]:
    plain = thaw(freeze(value))
    if not isinstance(plain, dict):
        raise BadHistory(f"{operation.f} of several registers needs an object of names and values: {operation}")
    return [(name, freeze(item)) for name, item in plain.items()]


def _is_step(step: object) -> bool:
    return isinstance(step, tuple) and len(step) == 3 and step[0] in {"r", "w", "read", "write"}


def _multi_step(state: State, operation: Operation) -> tuple[State, ...]:
    assert isinstance(state, tuple), "registers are frozen as pairs"
    values: dict[str, Hashable] = dict(state)
    match operation.f:
        case "read":
            if operation.outcome == "info":
                return (state,)
            seen = _items_of(operation.result, operation)
            return (state,) if all(values.get(name) == value for name, value in seen) else ()
        case "write":
            values.update(_items_of(operation.value, operation))
        case _:
            # The result contains the values read. Without one, reads may have returned anything.
            steps = operation.value if operation.outcome == "info" else operation.result or operation.value
            if not isinstance(steps, tuple) or not all(map(_is_step, steps)):
                raise BadHistory(f'txn needs a list of ["r" or "w" (or "read" or "write"), name, value]: {operation}')
            for kind, name, value in steps:
                if kind in {"w", "write"}:
                    values[str(name)] = value
                elif operation.outcome == "ok" and values.get(str(name)) != value:
                    return ()
    return (tuple(sorted(values.items(), key=lambda item: item[0])),)


def multi_register(initial: Mapping[str, object] | None = None) -> Model:
    """Return the model of several registers that are read and written atomically.

    read → {name: value}; write {name: value}; txn [["r", name, null], ["w", name, v]] → the same with the values read.
    """
    state = tuple(sorted((name, freeze(value)) for name, value in (initial or {}).items()))
    return Model(
        name="multi-register",
        initial=state,
        step=_multi_step,
        functions=("read", "write", "txn"),
        readonly=("read",),
        partition=together,
    )
