"""Finds the integers of 64 bits that `quorate.django.db` has stored in the column of a narrower field.

Django answers a lookup with a number outside the range of its field without a query. It takes that range from
`integer_field_range`, which cannot be wider, because the validators of new values use it too.
"""

import copy
import functools
from typing import Any

from django.db.models import BigIntegerField, ExpressionWrapper, PositiveBigIntegerField
from django.db.models.lookups import IntegerFieldOverflow
from django.db.models.sql.compiler import SQLCompiler

from quorate.sql import _typed


class _OldIntegerLookups(SQLCompiler):
    def compile(self, node: Any) -> Any:
        if isinstance(node, IntegerFieldOverflow):
            node = self._widened(node)
        return super().compile(node)

    def _widened(self, lookup: Any) -> Any:
        if not isinstance(lookup.rhs, int):
            return lookup
        kind = lookup.lhs.output_field.get_internal_type()
        lowest, highest = self.connection.ops.integer_field_range(kind)
        if lowest <= lookup.rhs <= highest or not _has_old_columns(self.connection):
            return lookup
        wide = copy.copy(lookup)
        field = PositiveBigIntegerField() if kind.startswith("Positive") else BigIntegerField()
        wide.lhs = ExpressionWrapper(lookup.lhs, field)
        return wide


def _has_old_columns(wrapper: Any) -> bool:
    wrapper.ensure_connection()
    with wrapper.wrap_database_errors:
        return bool(_typed.untyped_columns(wrapper._database._catalog()))


@functools.cache
def with_old_integers(compiler: Any) -> type[SQLCompiler]:
    """Return a subclass of a compiler whose lookups find them."""
    return type(compiler.__name__, (_OldIntegerLookups, compiler), {})
