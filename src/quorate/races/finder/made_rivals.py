"""Makes the rivals that `rivals` has predicted, in the second process."""

import functools
from collections.abc import Callable, Sequence
from typing import Any

from quorate.races.card import Card
from quorate.races.finder.actions import Action, NoRival, Send
from quorate.races.finder.databases import SeparateDatabases
from quorate.races.finder.targets import Made
from quorate.races.interleaving import Plan
from quorate.races.outcomes import CLIENT_ERROR_MIN
from quorate.races.real.access import Login
from quorate.races.requests import _Proof, prove_requests
from quorate.races.source import Scenario
from quorate.sqlbase.core import quoted
from quorate.sqlbase.syntax.reader import literal


def rival_of(made: Made, action: Action, databases: SeparateDatabases) -> Send:
    """Return the request that races with an action. Raise NoRival."""
    if made.kind == "the limit":
        return action.duplicate()
    if made.kind == "another user":
        if action.of_other_user is None:
            raise NoRival("only the test clients of Django and REST framework can sign in another user")
        return action.of_other_user({}, made.copied).duplicate()
    if action.message is None or action.borrow is None:
        raise NoRival("the client of this request cannot send another one")
    values = action.message.values()
    if not values.keys() >= set(made.places):
        raise NoRival("run alone, the test names its rows in another way")
    own = [values[place] for place in made.places]
    new = own[::-1] if made.kind == "the other order" else [_sibling_of(made, own[0], databases)]
    return action.borrow(action.message.with_values(dict(zip(made.places, new, strict=True))))


def _sibling_of(made: Made, key: str | int, databases: SeparateDatabases) -> str:
    table = quoted(made.table)
    same = " AND ".join(f"own.{quoted(column)} = other.{quoted(column)}" for column in made.columns)
    rows = databases.query(
        f"SELECT other.id::text FROM {table} own JOIN {table} other ON {same} AND other.id != own.id "
        f"WHERE own.id::text = {literal(str(key))} ORDER BY other.id LIMIT 1"
    )
    if not rows:
        raise NoRival(f"the test has no second row of {made.table} with the same {', '.join(made.columns)}")
    return str(rows[0][0])


def send_all(requests: Sequence[Send]) -> None:
    """Send some requests in turn, until one is refused."""
    for send in requests:
        if getattr(send(), "status_code", 0) >= CLIENT_ERROR_MIN:
            return


def allowed_count(made: Made, duplicate: Callable[[], Send], scenario: Scenario, login: Login | None) -> int:
    """Return how often a request takes effect in a row, up to `Made.count_max`. Raise NoRival.

    A refusal may have any status, such as a redirect with a message. So this counts the commits to the table. The runs
    are those of a search: they reach no file or network, and their writes are undone.
    """
    requests = [functools.partial(send_all, [duplicate() for _ in range(count)]) for count in (1, made.count_max)]
    make_proof = functools.partial(_Count, made.table)
    card = prove_requests("", requests, scenario, None, make_proof=make_proof, likely_login=login)
    if card.obstacle:
        raise NoRival(f"the request cannot be repeated: {card.obstacle}")
    return card.run_count


class _Count(_Proof):
    """Runs each of its two requests alone. The `run_count` of its card is the ratio of their commits."""

    def __init__(self, table: str, *args: Any) -> None:
        super().__init__(*args)
        self._table = table

    def search(self, _plan: Plan | None) -> Card:
        once, repeated = self._commit_count(absent="2"), self._commit_count(absent="1")
        self._card.run_count = repeated // once if once else 0
        return self._card

    def _commit_count(self, absent: str) -> int:
        points = self._timed(Plan(is_serial=True, absent=(absent,))).points
        places = [place for point in points for place in point.committed]
        return sum(1 for place in places if isinstance(place, tuple) and place[1] == self._table)
