"""Makes the rivals that `rivals` has predicted, in the second process."""

import functools
from collections.abc import Callable, Collection, Iterator, Mapping

from quorate.races.finder.actions import Action, Credentials, NoRival, Role, Send
from quorate.races.finder.databases import SeparateDatabases
from quorate.races.finder.edits import next_number, plain_name
from quorate.races.finder.logins import values_in, with_values
from quorate.races.finder.messages import Message, Scalar
from quorate.races.finder.other_users import OtherUsers
from quorate.races.finder.row_copies import Database, Row, fresh, numbers
from quorate.races.finder.schema import Table, keys_to
from quorate.races.finder.targets import Made


class Rivals:
    """Makes requests that are like one action of a test. Each method may raise NoRival."""

    def __init__(self, action: Action, databases: SeparateDatabases) -> None:
        self._action = action
        self._databases = databases

    def attempts(self, made: Made, probe: Callable[[Send], set[str] | None]) -> Iterator[Send]:
        """Yield the request that races with the action; and others, in case the application refuses that.

        `probe` is `changed_names` for one request.
        """
        action = self._action
        if made.kind == "another user":
            yield self.of_copies({}, made.copied, 1)[0].duplicate()
        elif made.kind == "another field":
            yield from self._with_other_field(made, probe)
        elif made.kind == "another value":
            [text] = self._values_at(made.places)
            yield _with(action, {made.places[0]: next_number(text) or fresh(text, next(numbers))})
        elif made.kind == "the other order" and made.parent:
            yield from self._in_return(made)
        elif made.kind == "the other order":
            yield _with(action, dict(zip(made.places, reversed(self._values_at(made.places)), strict=True)))
        else:
            yield from self._for_sibling(made)

    def repetitions(self, made: Made) -> Iterator[tuple[str, Callable[[int], list[Send]]]]:
        """Yield each way to reach a limit: its words, and a function that returns a number of further requests."""
        yield "", lambda count: [self._action.duplicate() for _ in range(count)]
        if made.parent:
            yield "for other rows", lambda count: self._for_copies(made, count)
        if made.texts:
            yield "with other texts", lambda count: [self._with_texts(made) for _ in range(count)]
        if made.has_users:
            yield "by other users", lambda count: [own.duplicate() for own in self.of_copies({}, made.copied, count)]

    def of_copies(self, role: Role, tables: Collection[str], count: int) -> list[Action]:
        """Return the action as copies of its user send it; see `OtherUsers.copy`."""
        with self._databases.editing() as query:
            users = self._users(Database(query))
            logins = [users.copy(role, tables) for _ in range(count)]
        return list(map(self._signed_in, logins))

    def of_other_user(self, number: int) -> Action:
        """Return the action as one of the other users of the test sends it. They are numbered from 0."""
        with self._databases.editing() as query:
            database = Database(query)
            users = self._users(database)
            others = [row for row in database.rows(users.table, "true") if row != users.user]
            if number >= len(others):
                raise NoRival("the test has no further user")
            login = users.switch_to(others[number])
        return self._signed_in(login)

    @functools.cached_property
    def _credentials(self) -> Credentials:
        return {**self._action.credentials, **self._action.hidden_credentials()}

    def _users(self, database: Database) -> OtherUsers:
        if self._action.with_credentials is None:
            raise NoRival("the client of this request cannot sign in another user")
        return OtherUsers(database, values_in(self._credentials))

    def _signed_in(self, new: Mapping[str, str]) -> Action:
        credentials = with_values(self._credentials, new)
        if self._action.with_credentials is None or credentials == self._credentials:
            raise NoRival("the login of the other user is not known")
        return self._action.with_credentials(credentials)

    def _values_at(self, places: Collection[str]) -> list[str]:
        values = self._action.message.values() if self._action.message else {}
        if not values.keys() >= set(places):
            raise NoRival("run alone, the test names its rows in another way")
        return [str(values[place]) for place in places]

    def _with_texts(self, made: Made) -> Send:
        texts = zip(made.texts, self._values_at(made.texts), strict=True)
        return _with(self._action, {place: fresh(text, next(numbers)) for place, text in texts})

    def _with_other_field(self, made: Made, probe: Callable[[Send], set[str] | None]) -> Iterator[Send]:
        """An edit that changes nothing would lose the other one too. So the application must show that it has a field.

        It does so by storing a new value. Or it refuses that value, as it does for a choice, and takes the present one.
        """

        def edit(added: Mapping[str, Scalar], without: Collection[str] = ()) -> Send:
            return _sending(self._action, lambda message: message.with_fields(added, without))

        new = {place: values[0] for place, values in made.fields.items()}
        stored = probe(edit(new)) if len(new) > 1 else None
        checked = []
        for place, value in new.items():
            names = stored if stored is not None else probe(edit({place: value}))
            if names is None:
                checked.append(place)
            elif plain_name(place) in map(plain_name, names):
                yield edit({place: value})
        for place in checked:
            yield edit({place: made.fields[place][1]}, made.places)
        for place in made.places if len(made.places) > 1 else ():
            yield edit({}, [place])

    def _in_return(self, made: Made) -> Iterator[Send]:
        """Yield the request of the named user, who names the first one."""
        with self._databases.editing() as query:
            database = Database(query)
            table, users = _table_of(database, made.parent), self._users(database)
            named = _first(database.rows_with(table, {made.key: self._values_at(made.places)[0]}), table)
            other: Row | None = named
            own = [users.user]
            if table.name != users.table.name:
                if (key := next((key for key in users.keys if key.table == table.name), None)) is None:
                    return
                other = users.owner_of(named, key)
                own = database.rows_with(table, {key.name: users.user[str(key.parent_column)]})
            if not other or other == users.user or not own:
                return
            login = users.switch_to(other)
        yield _with(self._signed_in(login), {made.places[0]: str(own[0][made.key])})

    def _for_copies(self, made: Made, count: int) -> list[Send]:
        with self._databases.editing() as query:
            database = Database(query)
            table = _table_of(database, made.parent)
            row = _first(database.rows_with(table, {made.key: self._values_at(made.places)[0]}), table)
            copies = [_copy_of(database, table, row, ()) for _ in range(count)]
        return [_with(self._action, {made.places[0]: str(own[made.key])}) for own in copies]

    def _for_sibling(self, made: Made) -> Iterator[Send]:
        """A sibling is named in place of the row. Or its own user sends the request, as when a member leaves.

        A named row is copied if the test has no second one in its state. The code has shown that it expects several.
        """
        with self._databases.editing() as query:
            database = Database(query)
            table = _table_of(database, made.parent or made.table)
            users = None if made.places else self._users(database)
            if users is None:
                [key] = self._values_at(made.places)
            else:
                parents = [own.parent_column for own in users.keys if (own.table, own.name) == (table.name, made.key)]
                key = str(users.user.get(parents[0] or "" if parents else made.key))
            row = _first(database.rows_with(table, {made.key: key}), table)
            found = _sibling_of(made, database, table, key)
        is_alike = found is not None and all(found.get(name) == row.get(name) for name in made.changed)
        # Any row of a table is a sibling without a parent, but only a copy is sure to share what the row refers to.
        if made.places and made.key == "id" and (made.parent or not is_alike):
            try:
                with self._databases.editing() as query:
                    copy = _copy_of(Database(query), table, row, made.copied)
            except NoRival:
                if found is None:
                    raise
            else:
                yield _with(self._action, dict.fromkeys(made.places, str(copy[made.key])))
        if found is not None:
            yield from self._for_row(made, table, found)
        elif not made.places or made.key != "id":
            same = f" with the same {', '.join(made.columns)}" if made.columns else ""
            raise NoRival(f"the test has no second row of {made.table}{same}")

    def _for_row(self, made: Made, table: Table, sibling: Row) -> Iterator[Send]:
        named = dict.fromkeys(made.places, str(sibling[made.key]))
        if named:
            yield _with(self._action, named)
        try:
            with self._databases.editing() as query:
                users = self._users(Database(query))
                owners = [users.owner_of(sibling, key) for key in users.keys if key.table == table.name]
                owners = [sibling] if table.name == users.table.name else owners
                if not (others := [owner for owner in owners if owner and owner != users.user]):
                    raise NoRival(f"the second row of {made.table} has no other user")
                login = users.switch_to(others[0])
            sender = self._signed_in(login)
        except NoRival:
            if named:
                return
            raise
        yield _with(sender, named) if named else sender.duplicate()


def _with(action: Action, values: Mapping[str, str]) -> Send:
    return _sending(action, lambda message: message.with_values(values))


def _sending(action: Action, change: Callable[[Message], Message]) -> Send:
    if action.message is None or action.borrow is None:
        raise NoRival("the client of this request cannot send another one")
    return action.borrow(change(action.message))


def _copy_of(database: Database, table: Table, row: Row, inner: Collection[str]) -> Row:
    """Copy a row, with those that refer to it in the tables `inner`."""
    number = next(numbers)
    copy = database.copy(table, row, {}, number, [column for column in table.columns if column.unique_count])
    for key in [key for key in keys_to(table.name, database.tables) if key.table in inner]:
        for child in database.rows_with(database.tables[key.table], {key.name: row[str(key.parent_column)]}):
            database.copy(database.tables[key.table], child, {key.name: copy[str(key.parent_column)]}, number)
    return copy


def _table_of(database: Database, name: str) -> Table:
    if name not in database.tables:
        raise NoRival(f"{name} is not a table")
    return database.tables[name]


def _first(rows: list[Row], table: Table) -> Row:
    if not rows:
        raise NoRival(f"run alone, the request names no row of {table.name}")
    return rows[0]


def _sibling_of(made: Made, database: Database, table: Table, key: str) -> Row | None:
    """Return the one that is most like the row, such as the second owner among the members."""
    pairs = [
        (row, other)
        for row in database.rows_with(table, {made.key: key})
        for other in database.rows_with(table, {column: row[column] for column in made.columns})
        if other[made.key] != key
    ]
    return max(pairs, key=lambda pair: len(pair[0].items() & pair[1].items()))[1] if pairs else None
