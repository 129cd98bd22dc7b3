"""The users and other rows of Django that a test gives to its requests.

Production loads the user for each request. A test may instead hand one object to all of them, as `force_authenticate`
does. So each run of a search loads such an object again, and the recording has a read for it.
"""

import copy
import functools
import importlib
import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final

from quorate.races.finder.actions import Send
from quorate.races.finder.schema import UserTable
from quorate.races.finder.steps import Rows, Step, comparable

_FORBIDDEN: Final = 403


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


def clear_local_caches() -> None:
    """Empty the caches in the memory of this process, as an eviction may. One that has the only sessions stays."""
    if module := sys.modules.get("django.core.cache.backends.locmem"):
        settings = sys.modules["django.conf"].settings
        caches = sys.modules["django.core.cache"].caches
        for alias in caches:
            has_sessions = settings.SESSION_ENGINE.endswith(".cache") and alias == settings.SESSION_CACHE_ALIAS
            if isinstance(caches[alias], module.LocMemCache) and not has_sessions:
                caches[alias].clear()
