"""`manage.py check --database`: lists what a project uses that the backend does not support.

It tries the tables and statements of the project in a store in memory. Findings in migrations and in raw SQL are
warnings, because a migration can be faked, and a statement may be meant for another database.
"""

import ast
import contextlib
import re
import sqlite3
import traceback
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.core.exceptions import FieldDoesNotExist, FieldError
from django.db import migrations, router
from django.db.backends.base.validation import BaseDatabaseValidation
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.operations.base import Operation
from django.db.models import Model

import quorate.sql
from quorate.api import open_sync
from quorate.django import internals
from quorate.django.cluster_wrapper import ClusterWrapper
from quorate.django.locations import _is_testing
from quorate.django.postgresql.introspection import DirectIntrospection
from quorate.sql import _typed
from quorate.sql.pgapi.placeholders import split_at_placeholders
from quorate.sqlbase.core import POSTGRESQL, split_script
from quorate.sqlbase.values import EXTENSION_TYPES

_NOTABLE: Final = re.compile(rb"\.(?:execute|executemany|raw|callproc)\(")
_VERBS: Final = re.compile(
    r"select|with|insert|update|delete|merge|create|alter|listen|notify|copy|lock|call|do|grant"
    r"|revoke|set|show|reset|refresh"
)
_NEEDED_BY_TABLES: Final = re.compile(r"create\s+(?:collation|type|sequence)", re.IGNORECASE)
# Not supported, a syntax error, and an unknown function or operator. Other errors may be those of the empty store.
_FINDINGS: Final = ("0A000", "42601", "42883")


def _is_asked() -> bool:
    """Return whether the user has asked for this check. `migrate` and `test` would run it too, and it takes seconds."""
    return not _is_testing() and any(
        frame.f_globals.get("__name__", "").endswith(".commands.check")
        and frame.f_locals.get("options", {}).get("databases")
        for frame, _ in traceback.walk_stack(None)
    )


class DatabaseValidation(BaseDatabaseValidation):
    """See the module."""

    connection: ClusterWrapper

    def check(self, **_: object) -> list[checks.CheckMessage]:
        """Return all findings."""
        if not _is_asked():
            return []
        with (
            open_sync(":memory:") as db,
            contextlib.closing(
                quorate.sql.open(db, "trial", dialect="postgresql", isolation_level=None, statement_timeout=10)
            ) as scratch,
        ):
            return _Trial(self.connection, scratch).findings()


class _Trial:
    def __init__(self, connection: ClusterWrapper, scratch: quorate.sql.Database) -> None:
        self._connection, self._scratch = connection, scratch
        self._found: list[checks.CheckMessage] = []

    def findings(self) -> list[checks.CheckMessage]:
        connection, loader = self._connection, MigrationLoader(self._connection, ignore_no_migrations=True)
        steps = [(key, one) for key, node in sorted(loader.graph.nodes.items()) for one in _flat(node.operations)]
        for name in EXTENSION_TYPES:
            self._run(f"CREATE EXTENSION {name}")
        for _, operation in steps:
            with contextlib.suppress(sqlite3.Error):
                for text in filter(_NEEDED_BY_TABLES.search, self._statements_of(operation)):
                    self._run(text)
        for model in apps.get_models():
            if router.allow_migrate_model(connection.alias, model) and model._meta.can_migrate(connection):
                self._create(model)
        for key, operation in steps:
            if key not in loader.applied_migrations and router.allow_migrate(connection.alias, key[0]):
                with self._reporting(".".join(key), "W001"):
                    self._run("\n".join(self._statements_of(operation)))
        for path in _own_modules():
            with contextlib.suppress(OSError, SyntaxError, ValueError):
                for node in ast.walk(ast.parse(source if _NOTABLE.search(source := path.read_bytes()) else "")):
                    if isinstance(node, ast.Call):
                        self._check_code(node, f"{path}:{node.lineno}")
        return self._found

    def _check_code(self, node: ast.Call, place: str) -> None:
        with self._reporting(place, "W002"):
            match node:
                case ast.Call(ast.Attribute(attr="callproc")):
                    raise _typed.unsupported("a stored procedure")
                case ast.Call(ast.Attribute(attr="execute" | "executemany" | "raw"), [ast.Constant(str(text)), *_]):
                    self._run("NULL".join(split_at_placeholders(text).pieces))

    @contextlib.contextmanager
    def _reporting(self, place: object, code: str) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            message = (checks.Error if code[0] == "E" else checks.Warning)(str(error), obj=place, id=f"quorate.{code}")
            self._found += [message] * (message not in self._found)
        except FieldError, FieldDoesNotExist:  # Django's own checks report it
            pass

    def _run(self, script: str, *further_findings: str) -> None:
        for text in split_script([script], POSTGRESQL):
            try:
                if _VERBS.fullmatch(next(_typed.words_of(text, POSTGRESQL), "")):
                    self._scratch.execute(text).close()
            except sqlite3.Error as error:
                if getattr(error, "sqlstate", "") in (*_FINDINGS, *further_findings):
                    raise

    def _check_field(self, field: Any) -> None:
        if hasattr(field, "geom_type"):
            raise _typed.unsupported("PostGIS")
        if not field.is_relation:
            _typed.Reader(field.db_type(self._connection) or "text").type()

    def _create(self, model: type[Model]) -> None:
        count, texts = len(self._found), []
        for field in model._meta.local_concrete_fields:
            with self._reporting(field, "E001"):
                self._check_field(field)
        if len(self._found) == count:
            with (
                self._reporting(model, "E001"),
                self._connection.schema_editor(collect_sql=True, atomic=False) as editor,
            ):
                texts = editor.collected_sql
                editor.create_model(model)
        for text in texts:
            with self._reporting(model, "E001"):
                self._run(text, "42704", "42P17")  # an unknown type or collation, and an index that cannot be stored
        table = DirectIntrospection(self._connection).describe(model._meta.db_table)
        if table and table.kind == "table" and not any(one.is_typed for one in table.columns):
            hint = "Run `manage.py quorate_upgrade`."
            self._found.append(
                checks.Warning("its table has the checks and indexes of SQLite", hint, model, "quorate.W003")
            )

    def _statements_of(self, operation: Operation) -> list[str]:
        editor = self._connection.schema_editor(collect_sql=True)
        if isinstance(operation, migrations.CreateModel):
            for _, field in operation.fields:
                self._check_field(field)
        elif isinstance(operation, migrations.AddField | migrations.AlterField):
            self._check_field(operation.field)
        elif isinstance(operation, migrations.RunSQL):
            internals.run_forward_sql(operation, editor)
        elif hasattr(operation, "extension_exists") and hasattr(operation, "name"):
            editor.execute(f"CREATE EXTENSION {editor.quote_name(operation.name)}")
        elif hasattr(operation, "create_collation"):
            operation.create_collation(editor)
        return list(editor.collected_sql)


def _flat(operations: Iterable[Operation]) -> Iterator[Operation]:
    for one in operations:
        yield from _flat(one.database_operations) if isinstance(one, migrations.SeparateDatabaseAndState) else [one]


def _own_modules() -> list[Path]:
    """Return the files of the project's own apps, and the migrations of installed ones."""
    found: set[Path] = set()
    for app in apps.get_app_configs():
        if not app.name.startswith(("django.", "quorate.")):
            is_installed = {"site-packages", "dist-packages"} & {*Path(app.path).parts}
            found.update(_modules_in(Path(app.path, "migrations" if is_installed else "")))
    return sorted(found)


def _modules_in(package: Path) -> Iterator[Path]:
    yield from package.glob("*.py")
    yield from package.glob("management/commands/*.py")
    for inner in package.glob("*/__init__.py"):
        yield from _modules_in(inner.parent)
