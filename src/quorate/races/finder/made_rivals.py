"""Makes the rivals that `rivals` has predicted, in the second process."""

from collections.abc import Callable, Collection, Iterator, Mapping

from quorate.races.finder.actions import Action, NoRival, Role, Send
from quorate.races.finder.databases import SeparateDatabases
from quorate.races.finder.logins import values_in, with_values
from quorate.races.finder.other_users import OtherUsers
from quorate.races.finder.row_copies import Database, Row, fresh, numbers
from quorate.races.finder.schema import Table
from quorate.races.finder.targets import Made


class Rivals:
    """Makes requests that are like one action of a test. Each method may raise NoRival."""

    def __init__(self, action: Action, databases: SeparateDatabases) -> None:
        self._action = action
        self._databases = databases

    def attempts(self, made: Made) -> Iterator[Send]:
        """Yield the request that races with the action; and another one, in case the application refuses that."""
        action = self._action
        if made.kind == "another user":
            yield self.of_copies({}, made.copied, 1)[0].duplicate()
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

    def _users(self, database: Database) -> OtherUsers:
        if self._action.with_credentials is None:
            raise NoRival("the client of this request cannot sign in another user")
        return OtherUsers(database, values_in(self._action.credentials))

    def _signed_in(self, new: Mapping[str, str]) -> Action:
        credentials = with_values(self._action.credentials, new)
        if self._action.with_credentials is None or credentials == self._action.credentials:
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

    def _for_copies(self, made: Made, count: int) -> list[Send]:
        with self._databases.editing() as query:
            database = Database(query)
            table = _table_of(database, made.parent)
            row = _first(database.rows_with(table, {made.key: self._values_at(made.places)[0]}), table)
            unique = [column for column in table.columns if column.unique_count]
            copies = [database.copy(table, row, {}, next(numbers), unique) for _ in range(count)]
        return [_with(self._action, {made.places[0]: str(own[made.key])}) for own in copies]

    def _for_sibling(self, made: Made) -> Iterator[Send]:
        """A sibling is named in place of the row. Or its own user sends the request, as when a member leaves."""
        with self._databases.editing() as query:
            database = Database(query)
            table = _table_of(database, made.table)
            users = None if made.places else self._users(database)
            if users is None:
                [key] = self._values_at(made.places)
            else:
                parents = [own.parent_column for own in users.keys if (own.table, own.name) == (table.name, made.key)]
                key = str(users.user.get(parents[0] or "" if parents else made.key))
            sibling = _sibling_of(made, database, table, key)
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
    if action.message is None or action.borrow is None:
        raise NoRival("the client of this request cannot send another one")
    return action.borrow(action.message.with_values(values))


def _table_of(database: Database, name: str) -> Table:
    if name not in database.tables:
        raise NoRival(f"{name} is not a table")
    return database.tables[name]


def _first(rows: list[Row], table: Table) -> Row:
    if not rows:
        raise NoRival(f"run alone, the request names no row of {table.name}")
    return rows[0]


def _sibling_of(made: Made, database: Database, table: Table, key: str) -> Row:
    """Return the one that is most like the row, such as the second owner among the members."""
    pairs = [
        (row, other)
        for row in database.rows_with(table, {made.key: key})
        for other in database.rows_with(table, {column: row[column] for column in made.columns})
        if other[made.key] != key
    ]
    if not pairs:
        same = f" with the same {', '.join(made.columns)}" if made.columns else ""
        raise NoRival(f"the test has no second row of {made.table}{same}")
    return max(pairs, key=lambda pair: len(pair[0].items() & pair[1].items()))[1]
