"""Reads the values by which the credentials of a request name its user, and makes credentials with other values.

So the application checks the login of a rival as it checks any other. A signed token is signed again by the call that
has made it, which the second process notes.
"""

import base64
import contextlib
import copy
import functools
import importlib
import operator
import re
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.races.finder.actions import COOKIE, Credentials
from quorate.races.finder.clients import wrap
from quorate.races.finder.steps import comparable
from quorate.races.patching import when_imported
from quorate.races.points import has_django

# Gets the name of a header, a cookie or a claim, and its value. Returns the new value.
_Change: TypeAlias = Callable[[str, str], str]

# A module, its function, and the place and name of the argument that this signs.
_SIGNERS: Final = (
    ("jwt", "encode", 0, "payload"),
    ("jose.jwt", "encode", 0, "claims"),
    ("django.core.signing", "dumps", 0, "obj"),
    ("itsdangerous.serializer", "Serializer.dumps", 1, "obj"),
)
# Under another name, a short value may be equal to the id of a user by chance.
_OF_USER: Final = re.compile(
    r"(.*[-_ ])?(sub|identity|uid|e?mail|username|(user|account|customer|member|agent)([-_]?id)?)"
    r"|id|pk|authorization|x-.*"
)
_SECRET_LENGTH_MIN: Final = 8


class _Signed(NamedTuple):
    content: object
    sign: Callable[[object], str]


_signed: Final[dict[str, _Signed]] = {}


@functools.cache
def watch_signatures() -> None:
    """Note how each later token is made."""

    def install(path: str, index: int, keyword: str, module: Any) -> None:
        def sign(real: Any, *args: object, **options: object) -> Any:
            def sign_other(content: object) -> str:
                if keyword in options:
                    return _text_of(real(*args, **options | {keyword: content}))
                return _text_of(real(*args[:index], content, *args[index + 1 :], **options))

            token = real(*args, **options)
            content = options[keyword] if keyword in options else args[index]
            _signed[_text_of(token)] = _Signed(copy.copy(content), sign_other)
            return token

        kind, _, name = path.rpartition(".")
        if hasattr(owner := operator.attrgetter(kind)(module) if kind else module, name):
            wrap(owner, name, sign)

    for name, path, index, keyword in _SIGNERS:
        when_imported(name, functools.partial(install, path, index, keyword))


def _text_of(token: str | bytes) -> str:
    return token.decode(errors="replace") if isinstance(token, bytes) else token


def values_in(credentials: Credentials) -> list[str]:
    """Return the values that may name a user, or a row of its login."""
    values = []

    def note(name: str, value: str) -> str:
        if value and _may_name_user(name, value):
            values.append(value)
        return value

    _changed(credentials, note)
    return values


def with_values(credentials: Credentials, new: Mapping[str, str]) -> dict[str, str]:
    """Return some credentials with other values. `new` has the old ones as `comparable` makes them."""

    def change(name: str, value: str) -> str:
        return new.get(comparable(value), value) if _may_name_user(name, value) else value

    return _changed(credentials, change)


def _may_name_user(name: str, value: str) -> bool:
    return bool(_OF_USER.fullmatch(name.lower())) or (len(value) >= _SECRET_LENGTH_MIN and not value.isdecimal())


def _changed(credentials: Credentials, change: _Change) -> dict[str, str]:
    return {name: _changed_text(name, text, change) for name, text in credentials.items()}


def _changed_text(name: str, text: str, change: _Change) -> str:
    if has_django() and name == COOKIE + sys.modules["django.conf"].settings.SESSION_COOKIE_NAME:
        return _changed_session(text, change)
    scheme, space, token = text.rpartition(" ") if name.endswith("authorization") else ("", "", text)
    if signed := _signed.get(token):
        content = _changed_content("sub", signed.content, change)
        return text if content == signed.content else scheme + space + signed.sign(content)
    if scheme.lower() == "basic":
        with contextlib.suppress(ValueError):
            user, _, password = base64.b64decode(token).decode().partition(":")
            return f"{scheme} {base64.b64encode(':'.join([change('user', user), password]).encode()).decode()}"
    return scheme + space + change(name, token)


def _changed_content(name: str, content: object, change: _Change) -> object:
    if isinstance(content, dict):
        return {key: _changed_content(str(key), value, change) for key, value in content.items()}
    if type(content) is int:
        text = change(name, str(content))
        return int(text) if text.isdecimal() else content
    return change(name, content) if isinstance(content, str) else content


def _changed_session(key: str, change: _Change) -> str:
    """The new session of Django has only the login. The rest, such as a cart, belongs to the first user."""
    from django.conf import settings
    from django.contrib import auth

    store = importlib.import_module(settings.SESSION_ENGINE).SessionStore
    old = store(key)
    if (present := old.get(auth.SESSION_KEY)) is None or (other := change("user", present)) == present:
        return key
    session = store()
    session[auth.SESSION_KEY] = other
    session[auth.BACKEND_SESSION_KEY] = old.get(auth.BACKEND_SESSION_KEY)
    session[auth.HASH_SESSION_KEY] = auth.get_user_model()._base_manager.get(pk=other).get_session_auth_hash()
    session.save()
    return str(session.session_key)
