"""Finds the user of a login in the database of a search, and provides another one: a copy, or a user of the test.

A copy has the same role, groups and profile, and tokens of its own. It sends no signal, whose effects are copied too.
"""

import hashlib
import itertools
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from quorate.races.finder.actions import NoRival, Role
from quorate.races.finder.row_copies import Database, Row, fresh, numbers
from quorate.races.finder.schema import LOGIN_COLUMN, Column, Table, keys_to, user_tables
from quorate.races.finder.steps import comparable
from quorate.races.finder.users import user_table
from quorate.races.points import has_django
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.reader import literal

# A table may keep only the digest of a token.
_HASHES: Final = ("", "sha256", "sha512", "sha1")


class OtherUsers:
    """See the module. `values` are those of `logins.values_in`. Raises NoRival if they name no user."""

    def __init__(self, database: Database, values: Sequence[str]) -> None:
        self._database = database
        tables = database.tables
        # Each form in which a column may have one of the values → that value, and its hash function.
        self._forms = {comparable(_stored(value, kind)): (value, kind) for value in values for kind in _HASHES}
        names = [users.name for users in user_tables(tables)]
        if has_django() and (own := user_table()) and own.name in tables:
            names.insert(0, own.name)
        for name in names:
            self.table = tables[name]
            self.keys = [key for key in keys_to(name, tables) if key.table != name]
            # The rows that have a token of the login, each with its key to the user.
            self._logins = [(key, row) for key in self.keys for row in self._named_rows(tables[key.table])]
            owners = (self.owner_of(row, key) for key, row in self._logins)
            if user := next(filter(None, itertools.chain(self._named_rows(self.table), owners)), None):
                self.user = user
                return
        raise NoRival("its login names no row of a table of users")

    def owner_of(self, row: Row, key: Column) -> Row | None:
        """Return the user to whom a row refers."""
        return next(iter(self._database.rows_with(self.table, {str(key.parent_column): row[key.name]})), None)

    def copy(self, role: Role, tables: Collection[str]) -> dict[str, str]:
        """Add a user, and return the values for `logins.with_values`.

        `role` has the columns that differ. The user also gets copies of the rows in `tables`, such as memberships.
        """
        number = next(numbers)
        new: dict[str, str] = {}
        changes = {name: None if value is None else str(value) for name, value in role.items()}
        other = self._copy_of(self.table, self.user, changes, number, new)
        for key in self.keys:
            table = self._database.tables[key.table]
            if key.unique_count == 1 or key.table in tables or self._links_rights(table):
                rows = self._database.rows_with(table, {key.name: self.user[str(key.parent_column)]})
            else:
                rows = [row for own, row in self._logins if own == key]
            for row in rows:
                self._copy_of(table, row, {key.name: other[str(key.parent_column)]}, number, new)
        return new

    def switch_to(self, other: Row) -> dict[str, str]:
        """Return the same for a user who exists. That user gets the rows which a login needs."""
        number = next(numbers)
        new = self._replacements(self.table, self.user, other)
        for key, row in self._logins:
            table, owner = self._database.tables[key.table], {key.name: other[str(key.parent_column)]}
            if key.unique_count == 1 and (own := self._database.rows_with(table, owner)):
                new = self._replacements(table, row, own[0]) | new
            else:
                self._copy_of(table, row, owner, number, new)
        return new

    def _naming_columns(self, table: Table) -> list[Column]:
        """Return those by which a login may name a row."""

        def is_naming(column: Column) -> bool:
            is_text = column.category == "S" or column.type == "uuid"
            is_for_login = is_text and bool(LOGIN_COLUMN.fullmatch(column.name))
            if table is self.table:
                return column.unique_count == 1 or is_for_login or (is_text and bool(column.unique_count))
            return is_text and (column.unique_count == 1 or (is_for_login and "email" not in column.name))

        return [column for column in table.columns if not column.parent_table and is_naming(column)]

    def _named_rows(self, table: Table) -> list[Row]:
        forms = [literal(form.replace("-", "")) for form in self._forms if table is self.table or not form.isdecimal()]
        texts = [f"lower(replace({quoted(column.name)}::text, '-', ''))" for column in self._naming_columns(table)]
        condition = " OR ".join(f"{text} IN ({', '.join(forms)})" for text in texts)
        return self._database.rows(table, condition) if forms and texts else []

    def _links_rights(self, table: Table) -> bool:
        """Return whether a table is one like `auth_user_groups` or `user_roles`."""
        has_only_keys = all(column.parent_table or column.name == "id" for column in table.columns)
        return has_only_keys and table.name.startswith(self.table.name.removesuffix("s"))

    def _copy_of(
        self, table: Table, row: Row, changes: Mapping[str, str | None], number: int, new: dict[str, str]
    ) -> Row:
        """Copy a row, and add its values of the login to `new`."""
        columns = self._naming_columns(table)
        digests = {}
        for column in columns:
            value, kind = self._forms.get(comparable(row[column.name]), ("", ""))
            if kind:
                digests[column.name] = _stored(new.setdefault(comparable(value), fresh(value, number)), kind)
        made = self._database.copy(table, row, {**digests, **changes}, number, columns)
        new.update(self._replacements(table, row, made) | new)
        return made

    def _replacements(self, table: Table, old: Row, new: Row) -> dict[str, str]:
        found = {}
        for column in self._naming_columns(table):
            value, kind = self._forms.get(comparable(old[column.name]), ("", ""))
            if value and not kind and (text := new[column.name]) and (table is self.table or not value.isdecimal()):
                found[comparable(value)] = text
        return found


def _stored(value: str, kind: str) -> str:
    return hashlib.new(kind, value.encode(errors="replace")).hexdigest() if kind else value
