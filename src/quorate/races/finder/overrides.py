"""The logins that a test of FastAPI gives through `dependency_overrides`.

All requests share an override, so the request of another user has a header that says what to replace in its result.
Only the second process calls an override, because that may have an effect on the test.
"""

import contextlib
import copy
import functools
import importlib
import inspect
import json
import re
import uuid
from collections.abc import Callable, Mapping
from typing import Any, Final

from quorate.races.finder.actions import Credentials, NoRival
from quorate.races.finder.schema import LOGIN_COLUMN
from quorate.races.shared_sessions import is_async, spawned
from quorate.races.source import describe

OVERRIDE: Final = "override "
HEADER: Final = "quorate-races-login"
_OF_LOGIN: Final = re.compile(
    r"(?!.*(db|session|service|manager|repo|client|store|crud|settings))"
    r".*(user|auth|login|account|member|customer|admin|principal|identity|claims)",
    re.IGNORECASE,
)
_OF_USER: Final = re.compile(r"id|pk|sub|uid|user_?id")
_ORIGINAL: Final = "quorate_override"


def overridden_logins(app: object) -> dict[str, str]:
    """Return credentials without values for the overrides whose dependency has a name such as `get_current_user`."""
    return {OVERRIDE + name: name for name in _logins_of(app)}


def values_of_overrides(app: object) -> dict[str, str]:
    """Return the credentials with the values that name the user. Raise NoRival."""
    found: dict[str, str] = {}
    for name, dependency in _logins_of(app).items():
        override = vars(app)["dependency_overrides"][dependency]
        try:
            users = _users_of(getattr(override, _ORIGINAL, override))
        except Exception as cause:  # noqa: BLE001  (it is the code of the test)
            raise NoRival(f"the override of {name} has failed: {describe(cause)}") from None
        for user in users:
            found |= {f"{OVERRIDE}{name} {key}": str(value) for key, value in _names_in(user).items()}
    return found


def header_for(app: object, credentials: Credentials) -> dict[str, str]:
    """Return the header that gives a request these values. The overrides obey it from now on."""
    values = {name: value for name, value in credentials.items() if name.startswith(OVERRIDE)}
    for name, dependency in _logins_of(app).items():
        overrides = vars(app)["dependency_overrides"]
        if not hasattr(overrides[dependency], _ORIGINAL):
            overrides[dependency] = _obeying_header(f"{OVERRIDE}{name} ", overrides[dependency])
    return {HEADER: json.dumps(values)} if values else {}


def _logins_of(app: object) -> dict[str, object]:
    dependencies = getattr(app, "__dict__", {}).get("dependency_overrides", ())
    names = {getattr(own, "__name__", type(own).__name__): own for own in dependencies}
    return {name: own for name, own in names.items() if _OF_LOGIN.match(name)}


def _users_of(override: Callable[..., Any]) -> list[object]:
    """Return its result. One that needs a request, or a dependency, has the user in a variable."""
    is_plain = not (inspect.isgeneratorfunction(override) or inspect.isasyncgenfunction(override))
    if is_plain and not inspect.signature(override).parameters:
        if not inspect.iscoroutine(result := override()):
            return [result]
        with contextlib.closing(result):
            try:
                result.send(None)
            except StopIteration as end:
                return [end.value]
    variables = inspect.getclosurevars(override)
    return [value for value in (variables.globals | variables.nonlocals).values() if not callable(value)]  # type: ignore[operator]


def _state_of(value: object) -> Any:
    return getattr(value, "__dict__", {}).get("_sa_instance_state")


def _names_in(user: object) -> dict[str, object]:
    """Return the values by which an object names a user. Its key is called "user"."""
    if (state := _state_of(user)) is not None and state.session is not None and state.identity:
        user = state.identity
    if isinstance(user, tuple) and len(user) == 1:
        [user] = user
    if type(user) in (int, str, uuid.UUID):
        return {"user": user}
    fields = user if isinstance(user, Mapping) else getattr(user, "__dict__", {})
    return {
        f"{name} user" if _OF_USER.fullmatch(name) else name: value
        for name, value in fields.items()
        if isinstance(name, str) and (_OF_USER.fullmatch(name) or LOGIN_COLUMN.fullmatch(name))
        if type(value) in (int, str, uuid.UUID)
    }


def _obeying_header(prefix: str, override: Callable[..., Any]) -> Callable[..., Any]:
    fastapi = importlib.import_module("fastapi")
    header, original = fastapi.Header("{}", alias=HEADER), fastapi.Depends(override)

    async def dependency(quorate_login: str = header, quorate_user: Any = original) -> Any:
        values = json.loads(quorate_login)
        new = {name.removeprefix(prefix): values[name] for name in values if name.startswith(prefix)}
        return await _other(quorate_user, new) if new else quorate_user

    setattr(dependency, _ORIGINAL, override)
    return dependency


async def _other(user: Any, new: Mapping[str, str]) -> Any:
    """Return an object like that of the test, for another user."""
    key = next((value for name, value in new.items() if name.endswith("user")), "")
    old = _names_in(user)
    if "user" in old:
        own = type(old["user"])(key)  # type: ignore[call-arg]
        if (state := _state_of(user)) is None:
            return own
        load = functools.partial(state.session.get, type(user), own)
        in_thread = importlib.import_module("starlette.concurrency").run_in_threadpool
        return await (spawned(load) if is_async(state.session) else in_thread(load))
    changes = {name.removesuffix(" user"): type(old[name])(new[name]) for name in old.keys() & new.keys()}  # type: ignore[call-arg]
    if isinstance(user, Mapping):
        return {**user, **changes}
    other = copy.deepcopy(user)
    vars(other).update(changes)
    if (state := _state_of(other)) is not None and state.key is not None:  # a view may add it to its own session
        state.key = state.mapper.identity_key_from_instance(other)
    return other
