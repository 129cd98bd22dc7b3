"""PostgreSQL's type for each field, also as a hint for the tables that `quorate.django.db` has made."""

import functools
from collections.abc import Mapping
from typing import Any, Final

from django.apps import apps
from django.db.backends.utils import strip_quotes
from django.db.migrations.recorder import MigrationRecorder

from quorate.sql import _typed


def _varchar(field: Mapping[str, Any]) -> str:
    return "varchar" if field["max_length"] is None else f"varchar({field['max_length']})"


def _numeric(field: Mapping[str, Any]) -> str:
    return "numeric" if field["max_digits"] is None else f"numeric({field['max_digits']}, {field['decimal_places']})"


_INTEGERS: Final = {"Small": "smallint", "": "integer", "Big": "bigint"}
TYPES: Final[dict[str, Any]] = {
    **{
        form.format(size): name
        for form in ("{}AutoField", "{}IntegerField", "Positive{}IntegerField")
        for size, name in _INTEGERS.items()
    },
    **dict.fromkeys(("CharField", "FileField", "FilePathField", "SlugField"), _varchar),
    **dict.fromkeys(("IPAddressField", "GenericIPAddressField"), "inet"),
    "BinaryField": "bytea",
    "BooleanField": "boolean",
    "DateField": "date",
    "DateTimeField": "timestamp with time zone",
    "DecimalField": _numeric,
    "DurationField": "interval",
    "FloatField": "double precision",
    "JSONField": "jsonb",
    "TextField": "text",
    "TimeField": "time",
    "UUIDField": "uuid",
}


@functools.lru_cache(maxsize=1)
def _fields(models: tuple[Any, ...]) -> dict[tuple[str, str], Any]:
    return {
        (strip_quotes(model._meta.db_table), field.column): field
        for model in sorted(models, key=lambda model: bool(model._meta.managed))
        for field in model._meta.local_concrete_fields
    }


def _hint(models: tuple[Any, ...], table: str, column: str, *, has_utc: bool) -> str | None:
    models = models or tuple(model for app in list(apps.all_models.values()) for model in app.values())
    field = _fields((*models, MigrationRecorder.Migration)).get((table, column))
    while field is not None and (field.is_relation or field.generated):
        field = field.output_field if field.generated else field.target_field
    if field is None:
        return None
    # The old backend stores the time that a clock in the zone of the connection shows.
    kind = "timestamp" if (name := field.get_internal_type()) == "DateTimeField" and not has_utc else TYPES.get(name)
    return kind(vars(field)) if callable(kind) else kind


@functools.lru_cache(maxsize=4)
def hints_of(models: tuple[Any, ...] = (), *, has_utc: bool) -> _typed.Hints:
    """Return the hints of some models, or of all. Connections with the same function share compiled statements."""
    return functools.partial(_hint, models, has_utc=has_utc)
