"""The users and other rows of Django that a test gives to its requests, and copies of a user for a rival.

Production loads the user for each request. A test may instead hand one object to all of them, as `force_authenticate`
does. So each run of a search loads such an object again, and the recording has a read for it.
"""

import copy
import functools
import importlib
import sys
import uuid
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from quorate.races.finder.actions import NoRival, Role, Send
from quorate.races.finder.steps import Rows, Step, comparable
from quorate.races.source import describe

# Of each table, this many rows of a user are copied.
_ROW_COUNT_MAX: Final = 20
_TOKENS: Final = "rest_framework.authtoken"
_FORBIDDEN: Final = 403


class UserTable(NamedTuple):
    """What the prediction must know of the model of users."""

    name: str
    # Table and column of each foreign key to it.
    references: frozenset[tuple[str, str]]
    # Those with a truth value or with choices, such as `is_staff`.
    role_columns: frozenset[str]


@functools.cache
def user_table() -> UserTable | None:
    """Return that of the project, if it has one."""
    from django.apps import apps
    from django.conf import settings

    if not apps.is_installed("django.contrib.auth"):
        return None
    meta = apps.get_model(settings.AUTH_USER_MODEL)._meta
    references = {(key.model._meta.db_table.lower(), key.column) for key in _keys_to(meta)}
    roles = {own.column for own in meta.concrete_fields if own.choices or own.get_internal_type() == "BooleanField"}
    return UserTable(meta.db_table.lower(), frozenset(references), frozenset(roles))


def _keys_to(meta: Any) -> list[Any]:
    """Return the foreign keys to a model, also those in the tables of its groups and permissions."""
    relations = meta.get_fields(include_hidden=True)
    return [own.field for own in relations if own.auto_created and not own.concrete and not own.many_to_many]


def rows_among(values: Iterable[Any]) -> list[Any]:
    """Return the objects that stand for rows. A lazy object is not evaluated."""
    model = importlib.import_module("django.db.models").Model
    return [value for value in values if issubclass(type(value), model) and not value._state.adding and value.pk]


def _values_of(row: Any) -> dict[Any, object]:
    values = {own: vars(row)[own.attname] for own in row._meta.concrete_fields if own.attname in vars(row)}
    return {own: value for own, value in values.items() if not hasattr(value, "resolve_expression")}


def read_of(row: Any) -> Step:
    """Return the query with which production would load a row."""
    rows = Rows(row._meta.db_table.lower(), {row._meta.pk.column: frozenset([comparable(row.pk)])})
    values = {own.column: copy.copy(value) for own, value in _values_of(row).items()}
    return Step("an object of the test", "select", [rows], numbers=(1,), rows=[values])


def store_roles(rows: Sequence[Any]) -> None:
    """Save the rights that a test has only given to its object, as with `user.is_staff = True`."""
    users = user_table() if rows else None
    for row in rows:
        if users is not None and row._meta.db_table.lower() == users.name:
            role = {own.attname: value for own, value in _values_of(row).items() if own.column in users.role_columns}
            if role:
                type(row)._base_manager.using(row._state.db).filter(pk=row.pk).exclude(**role).update(**role)


def after_loading(rows: Sequence[Any], send: Send) -> object:
    """Load some objects again, and send their request. It is refused if its rival has deleted one of them."""
    for row in rows:
        try:
            row.refresh_from_db()
        except row.DoesNotExist:
            return importlib.import_module("django.http").HttpResponse(status=_FORBIDDEN)
    return send()


def sign_in_copy(client: Any, environ: dict[str, Any], role: Role, tables: Collection[str]) -> None:
    """Change a client and its request, so that they belong to a new user who is like their present one.

    That user has the same groups and permissions, a profile like the present one, and copies of the present user's rows
    in `tables`, such as memberships. `role` has the columns that differ.

    Raises:
        NoRival: there is no such login, or the rows cannot be copied.
    """
    from django.apps import apps
    from django.db import DatabaseError, transaction

    scheme, _, key = str((client.defaults | environ).get("HTTP_AUTHORIZATION", "")).partition(" ")
    tokens = apps.get_model("authtoken.Token").objects if apps.is_installed(_TOKENS) else None
    try:
        with transaction.atomic():
            if forced := rows_among([getattr(client.handler, "_force_user", None)]):
                client.handler._force_user = _copy_of_user(forced[0], role, tables)
                client.handler._force_token = None
            elif tokens is not None and (token := tokens.filter(key=key).first()):
                user = _copy_of_user(token.user, role, tables)
                environ["HTTP_AUTHORIZATION"] = f"{scheme} {tokens.get(user=user).key}"
            else:
                _replace_session(client, role, tables)
    except (DatabaseError, ValueError) as cause:
        raise NoRival(f"the rows of the user cannot be copied: {describe(cause)}") from None


def _replace_session(client: Any, role: Role, tables: Collection[str]) -> None:
    """The new session has only the login. The rest, such as a cart, belongs to the first user."""
    from django.conf import settings
    from django.contrib import auth

    store = importlib.import_module(settings.SESSION_ENGINE).SessionStore
    cookie = client.cookies.get(settings.SESSION_COOKIE_NAME)
    old = store(cookie.value) if cookie else {}
    present = auth.get_user_model()._base_manager.filter(pk=old.get(auth.SESSION_KEY)).first()
    if present is None:
        raise NoRival("the test does not sign in with a session, force_authenticate or a token of REST framework")
    user = _copy_of_user(present, role, tables)
    session = store()
    session[auth.SESSION_KEY] = user._meta.pk.value_to_string(user)
    session[auth.BACKEND_SESSION_KEY] = old.get(auth.BACKEND_SESSION_KEY)
    session[auth.HASH_SESSION_KEY] = user.get_session_auth_hash()
    session.save()
    client.cookies[settings.SESSION_COOKIE_NAME] = session.session_key


def _copy_of_user(present: Any, role: Role, tables: Collection[str]) -> Any:
    meta = present._meta
    changes = {own.attname: role[own.column] for own in meta.concrete_fields if own.column in role}
    user = _copy_of(meta.model._base_manager.get(pk=present.pk), changes)
    of_user = {own.remote_field.through for own in meta.many_to_many}
    for key in _keys_to(meta):
        if key.one_to_one or key.model in of_user or key.model._meta.db_table.lower() in tables:
            for row in key.model._base_manager.filter(**{key.name: present})[:_ROW_COUNT_MAX]:
                _copy_of(row, {key.attname: getattr(user, key.target_field.attname)})
    return user


def _copy_of(row: Any, changes: Mapping[str, object]) -> Any:
    """Insert a row like another one, with other unique values. No signal is sent, since its effects are copied too."""
    meta = row._meta
    values = {own.attname: getattr(row, own.attname) for own in meta.concrete_fields}
    for own in meta.concrete_fields:
        value = values[own.attname]
        if own is meta.auto_field or getattr(own, "generated", False):
            del values[own.attname]
        elif own.is_relation or not (own.unique or own.get_internal_type() == "EmailField" or own.name == "email"):
            continue
        elif isinstance(value, uuid.UUID):
            values[own.attname] = uuid.uuid5(value, "copy")
        elif isinstance(value, str) and value:
            values[own.attname] = f"{'b' if value[0] == 'a' else 'a'}{value}"[: own.max_length]
    return meta.model._base_manager.bulk_create([meta.model(**values | dict(changes))])[0]


def clear_local_caches() -> None:
    """Empty the caches in the memory of this process, as an eviction may. One that has the only sessions stays."""
    if module := sys.modules.get("django.core.cache.backends.locmem"):
        settings = sys.modules["django.conf"].settings
        caches = sys.modules["django.core.cache"].caches
        for alias in caches:
            has_sessions = settings.SESSION_ENGINE.endswith(".cache") and alias == settings.SESSION_CACHE_ALIAS
            if isinstance(caches[alias], module.LocMemCache) and not has_sessions:
                caches[alias].clear()
