"""The private names of Django that we use. A version that lacks one is refused before anything depends on it.

The classes override Django's private methods, and pass each call on to a method with a name of ours. Without the
check, a version that has renamed such a method would silently stop calling ours. The stubs of Django
have no private names, so only that check covers them.
"""

import contextlib
import functools
import inspect
import pkgutil
import sys
import traceback
from collections.abc import Callable, Collection, Iterable, Iterator
from types import CodeType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import django
from django.core.exceptions import ImproperlyConfigured
from django.db import transaction
from django.db.backends.base.base import NO_DB_ALIAS, BaseDatabaseWrapper
from django.db.backends.base.creation import BaseDatabaseCreation
from django.db.backends.base.operations import BaseDatabaseOperations
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.models import Model

if TYPE_CHECKING:
    from django.db.migrations import RunSQL

# The attributes of a DatabaseWrapper that describe its connection outside of a block.
CONNECTION_STATE: Final = (
    "connection",
    "autocommit",
    "close_at",
    "errors_occurred",
    "closed_in_transaction",
    "needs_rollback",
)


def _unsupported(name: str) -> ImproperlyConfigured:
    return ImproperlyConfigured(
        f"Quorate does not support Django {django.__version__}, which lacks {name}; "
        "upgrade Quorate, or use an earlier Django from 5.2 on"
    )


def _private(owner: object, name: str) -> Any:
    if not hasattr(owner, name):
        raise _unsupported(f"{getattr(owner, '__name__', type(owner).__name__)}.{name}")
    return getattr(owner, name)


def require_overridden(hooks: type, stock: type) -> None:
    """Check that a class of Django has all private methods that a class of this module overrides."""
    for name in vars(hooks):
        if name.startswith("_") and not name.startswith("__"):
            _private(stock, name)


# -- connections and transactions --------


class TransactionHooks(BaseDatabaseWrapper):
    """Reports the ends of transactions, and their savepoints."""

    after_transaction: Callable[[], None]
    after_savepoint: Callable[[str], None]
    after_rollback_to: Callable[[str], None]

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        for name in (*CONNECTION_STATE, "run_and_clear_commit_hooks"):
            _private(self, name)

    @contextlib.contextmanager
    def _nodb_cursor(self) -> Iterator[Any]:
        """Keep NAME, which may have the address. A database need not exist to be opened."""
        with contextlib.closing(self.copy(NO_DB_ALIAS)) as other, other.cursor() as cursor:
            yield cursor

    def _commit(self) -> None:
        _private(super(), "_commit")()
        self.after_transaction()

    def _rollback(self) -> None:
        self.after_transaction()
        _private(super(), "_rollback")()

    def _savepoint(self, sid: str) -> None:
        _private(super(), "_savepoint")(sid)
        self.after_savepoint(sid)

    def _savepoint_rollback(self, sid: str) -> None:
        _private(super(), "_savepoint_rollback")(sid)
        self.after_rollback_to(sid)


def wrap_method(wrapper: BaseDatabaseWrapper, name: str, around: Callable[..., Any]) -> None:
    """Pass each call of a method of one connection to a function, which gets that method first."""
    _private(wrapper, name)
    earlier = vars(wrapper).get(name)

    def method(*args: object, **options: object) -> Any:  # tools for tests patch the class later
        if earlier is not None:
            return earlier(*args, **options)
        return getattr(type(wrapper), name)(wrapper, *args, **options)

    setattr(wrapper, name, functools.partial(around, method))


def watch_transactions(
    wrapper: BaseDatabaseWrapper,
    *,
    before_begin: Callable[[], None],
    around_commit: Callable[[Callable[[], None]], None],
    around_hooks: Callable[[BaseDatabaseWrapper, Callable[[], None]], None],
    before_rollback: Callable[[], None],
    before_rollback_to: Callable[[str], None],
    before_savepoint: Callable[[str], None],
) -> None:
    """Wrap the methods of one connection of Django's own backend, which has no signals for these events."""

    def preceded(first: Callable[..., None], method: Callable[..., Any], *args: object) -> Any:
        first(*args)
        return method(*args)

    def set_autocommit(method: Callable[..., None], autocommit: bool, *args: object, **options: object) -> None:  # noqa: FBT001
        if not autocommit:
            before_begin()
        method(autocommit, *args, **options)

    wrap_method(wrapper, "set_autocommit", set_autocommit)
    wrap_method(wrapper, "_commit", around_commit)
    wrap_method(wrapper, "run_and_clear_commit_hooks", functools.partial(around_hooks, wrapper))
    wrap_method(wrapper, "_rollback", functools.partial(preceded, before_rollback))
    wrap_method(wrapper, "_close", functools.partial(preceded, before_rollback))
    wrap_method(wrapper, "_savepoint_rollback", functools.partial(preceded, before_rollback_to))
    wrap_method(wrapper, "_savepoint", functools.partial(preceded, before_savepoint))


def commit_hooks(wrapper: BaseDatabaseWrapper) -> list[object]:
    """Return the functions that `on_commit` has registered."""
    return [function for _, function, _ in _private(wrapper, "run_on_commit")]


def replace_hooks_of_block(wrapper: BaseDatabaseWrapper, replace: Callable[[Any], object]) -> None:
    """Replace each function of `on_commit`, unless autocommit is off. Hooks then do not follow the commit at once."""
    if _private(wrapper, "commit_on_exit"):
        hooks = _private(wrapper, "run_on_commit")
        hooks[:] = [(savepoints, replace(function), is_robust) for savepoints, function, is_robust in hooks]


class _Place(NamedTuple):
    module: str
    code: CodeType
    line: int

    @property
    def package(self) -> str:
        return self.module.partition(".")[0]

    def __str__(self) -> str:
        return f"{self.code.co_filename}:{self.line}"


def place_of_running_hook(libraries: Collection[str]) -> str | None:
    """Return the file and the line at which the commit hook of the caller is now; None outside of a hook.

    A hook that is a function of a library, as in `partial(task.delay)`, has no line in the program. The end of its
    transaction stands for it.
    """
    hook_place = None
    frames = traceback.walk_stack(inspect.currentframe())
    stack = (_Place(frame.f_globals.get("__name__", ""), frame.f_code, line) for frame, line in frames)
    for place in stack:
        if (place.module, place.code.co_name) == (BaseDatabaseWrapper.__module__, "run_and_clear_commit_hooks"):
            break
        hook_place = place
    else:
        return None
    assert hook_place is not None, "this function has a frame"
    if hook_place.package in libraries:
        for place in stack:
            if place.package not in libraries:
                return f"{place} (where its transaction ends)"
    return str(hook_place)


def swap_commit_hooks(wrapper: BaseDatabaseWrapper, hooks: list[Any]) -> list[Any]:
    """Replace what `on_commit` has registered, and return that."""
    earlier: list[Any] = _private(wrapper, "run_on_commit")
    wrapper.run_on_commit = hooks
    return earlier


def replace_context(block: transaction.Atomic, new_context: Callable[[], object]) -> None:
    """Choose what the decorator `atomic` enters at each call."""
    _private(block, "_recreate_cm")
    block._recreate_cm = new_context  # type: ignore[attr-defined]


def add_functions_of_sqlite(database: object) -> None:
    """Define the functions that Django's backend for SQLite writes into indexes and checks."""
    name = "django.db.backends.sqlite3._functions:register"
    try:
        register = pkgutil.resolve_name(name)
    except ImportError, AttributeError:
        raise _unsupported(name) from None
    register(database)


# -- statements and migrations --------


class OperationHooks(BaseDatabaseOperations):
    """Calls `as_instant` before a time is converted to a zone."""

    as_instant: Callable[[str], str]

    def _convert_sql_to_tz(self, sql: str, params: Any, tzname: str | None) -> Any:
        return _private(super(), "_convert_sql_to_tz")(self.as_instant(sql) if tzname else sql, params, tzname)


class SchemaHooks(BaseDatabaseSchemaEditor):
    """Asks `removal_of_old_unique` and `is_old_index` before a unique constraint is dropped."""

    removal_of_old_unique: Callable[[type[Model], str], str | None]
    is_old_index: Callable[[type[Model], str], bool]

    def _create_like_index_sql(self, _model: type[Model], _field: Any) -> None:
        """Make no second index, because LIKE can use the ordinary one."""

    def _get_sequence_name(self, _table: str, _column: str) -> None:
        """Name none, because the sequence of an identity follows its column."""

    def _delete_unique_sql(self, model: type[Model], name: str, **options: Any) -> Any:
        return self.removal_of_old_unique(model, name) or _private(super(), "_delete_unique_sql")(
            model, name, **options
        )

    def _delete_constraint_sql(self, template: str, model: type[Model], name: str) -> Any:
        if template == self.sql_delete_unique and self.is_old_index(model, name):
            template = self.sql_delete_index
        return _private(super(), "_delete_constraint_sql")(template, model, name)


def require_hooks(operations: type, schema_editor: type) -> None:
    """Check that Django's classes for PostgreSQL, and their bases, have all methods that this module overrides."""
    require_overridden(OperationHooks, operations)
    require_overridden(SchemaHooks, schema_editor)
    require_overridden(TransactionHooks, BaseDatabaseWrapper)
    require_overridden(CreationHooks, BaseDatabaseCreation)


def run_forward_sql(operation: "RunSQL", editor: object) -> None:
    """Give the statements of a `RunSQL` to a schema editor."""
    _private(operation, "_run_sql")(editor, operation.sql)


def applied_state(executor: object) -> Any:
    """Return the models as the applied migrations have left them."""
    return _private(executor, "_create_project_state")(with_applied_migrations=True)


def references_in(model: object, expression: object) -> Iterable[tuple[str, ...]]:
    """Return the paths of the fields that an expression uses."""
    return list(_private(model, "_get_expr_references")(expression))


# -- tests and tasks --------


class CreationHooks(BaseDatabaseCreation):
    """Passes on the requests of the test runner."""

    name_for_tests: Callable[[], str]
    plain_name: Callable[[str], str]
    create_database: Callable[..., str]
    clone_database: Callable[[str], None]
    drop_database: Callable[[str], None]

    def _get_test_db_name(self) -> str:
        return self.name_for_tests()

    def _get_database_display_str(self, verbosity: int, database_name: str) -> Any:
        return _private(super(), "_get_database_display_str")(verbosity, self.plain_name(database_name))

    def _create_test_db(self, verbosity: int, autoclobber: bool, keepdb: bool = False) -> str:  # noqa: FBT001, FBT002
        return self.create_database(is_verbose=verbosity >= 1, asks=not autoclobber, keeps=keepdb)

    def _clone_test_db(self, suffix: str, verbosity: int, keepdb: bool = False) -> None:  # noqa: FBT001, FBT002
        self.clone_database(suffix)

    def _destroy_test_db(self, test_database_name: str, verbosity: int) -> None:
        self.drop_database(test_database_name)


def has_test_environment() -> bool:
    """Return whether `setup_test_environment` was called."""
    module = sys.modules.get("django.test.utils")
    return hasattr(module, "setup_test_environment") and hasattr(_private(module, "_TestState"), "saved_data")


def is_in_test_case(wrapper: object) -> bool:
    """Return whether a connection is in the transaction of a TestCase."""
    return any(_private(block, "_from_testcase") for block in _private(wrapper, "atomic_blocks"))


@functools.cache
def hide_from_captured_hooks(kind: type) -> None:
    """Make `captureOnCommitCallbacks` leave the hooks of a class out of its list. It still runs them."""
    from django.test import TestCase

    capture = _private(TestCase.captureOnCommitCallbacks, "__func__")

    @functools.wraps(capture)
    @contextlib.contextmanager
    def capture_others(test_class: type, **options: object) -> Iterator[list[object]]:
        hooks: list[object] = []
        try:
            with capture(test_class, **options) as hooks:
                yield hooks
        finally:
            hooks[:] = [hook for hook in hooks if not isinstance(hook, kind)]

    TestCase.captureOnCommitCallbacks = classmethod(capture_others)  # type: ignore[method-assign, assignment, arg-type]


def outermost_block(wrapper: object) -> object | None:
    """Return the `atomic` that has begun the transaction of a connection."""
    return next(iter(_private(wrapper, "atomic_blocks")), None)


def set_return_value(result: object, value: object) -> None:
    """Complete a `TaskResult`, which is frozen."""
    _private(result, "_return_value")
    object.__setattr__(result, "_return_value", value)
