"""Finds the limit of a request by repeating it until it has no effect."""

import contextlib
import functools
import os
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from quorate.races.card import Card
from quorate.races.finder.actions import NoRival, Send
from quorate.races.finder.made_rivals import Rivals
from quorate.races.finder.rivals import USUAL_REPETITION_COUNT
from quorate.races.finder.targets import Made
from quorate.races.forks import NoVerdict, in_grandchild
from quorate.races.interleaving import Plan
from quorate.races.points import Point
from quorate.races.real.access import Login
from quorate.races.requests import REAL_S_MAX, _Proof, prove_requests
from quorate.races.source import Scenario
from quorate.sim.running import running_incarnation

# Each request may hash a password. The repetitions end after this much processor time.
_REPETITIONS_S_MAX: Final = 30
_HOST: Final = "limit"


class Limit(NamedTuple):
    """The requests that reach a limit."""

    # The last two race for the last place. It is empty if no limit was found.
    requests: Sequence[Send]
    # How they differ, or else why no limit was found.
    remark: str


def limit_of(made: Made, first: Send, rivals: Rivals, count: Callable[[Sequence[Send]], tuple[int, bool]]) -> Limit:
    """Try each way to repeat a request. `count` is `allowed_count` for some requests. Raise NoRival."""
    found = Limit((), "the same as its double click")
    obstacle = None
    for manner, more in rivals.repetitions(made):
        requests = [first]
        try:
            for count_max in sorted({min(USUAL_REPETITION_COUNT, made.count_max), made.count_max}):
                requests += more(count_max + 1 - len(requests))
                allowed, is_refused = count(requests)
                if allowed < len(requests):
                    break
        except NoRival as cause:
            obstacle = cause
            continue
        if is_refused and allowed > 1:
            return Limit(requests[: allowed + 1], manner)
        if not is_refused and not found.requests:
            found = Limit((), f"none below {allowed}")
            if not manner:
                return found
        elif allowed == 1 and manner and not manner.endswith("users"):  # that is the rival "another user"
            found = Limit(requests[:2], manner)
    if obstacle is not None and not found.requests:
        raise obstacle
    return found


def send_all(requests: Sequence[Send]) -> None:
    """Send some requests in turn."""
    for send in requests:
        send()


def allowed_count(table: str, requests: Sequence[Send], scenario: Scenario, login: Login | None) -> tuple[int, bool]:
    """Return how many requests in a row commit to a table, and whether the next one has not. Raise NoRival.

    A refusal may have any status, such as a redirect with a message. The requests run as those of a search do: they
    reach no file or network, and their writes are undone. Their tasks still wait afterwards.
    """
    make_proof = functools.partial(_Count, table, requests)
    card = prove_requests("", [bool], scenario, None, make_proof=make_proof, likely_login=login)
    if card.obstacle:
        raise NoRival(f"the request cannot be repeated: {card.obstacle}")
    return card.run_count, bool(card.faults)


class _Count(_Proof):
    """It is the `Watcher` of one run, in which nothing waits to be chosen. Its card has the result."""

    def __init__(self, table: str, sends: Sequence[Send], *args: Any) -> None:
        super().__init__(*args)
        self._table = table
        self._sends = sends
        self._has_committed = False
        self._escape = ""

    def search(self, _plan: Plan | None) -> Card:
        return in_grandchild(self._count, timeout_s=REAL_S_MAX)

    def _count(self) -> Card:
        stage = self._stage
        stage.points.watcher = self
        stage.servers.begin_run(is_race=False, is_shifted=False)
        stage.call(_HOST, self._repeat)
        if self._escape or stage.workloads:
            raise NoVerdict(self._escape or "it starts jobs of Quorate")
        return self._card

    def _repeat(self) -> None:
        for send in self._sends:
            self._has_committed = False
            with contextlib.suppress(Exception), self._stage.servers.working():
                send()
            if self._escape or not self._has_committed:
                self._card.faults["refuse"] = 1
                return
            self._card.run_count += 1
            if os.times().user > _REPETITIONS_S_MAX:
                return

    def is_watching(self) -> bool:
        return (process := running_incarnation()) is not None and process.host.name == _HOST

    @contextlib.contextmanager
    def around(self, point: Point) -> Iterator[None]:
        yield
        self._has_committed |= any(isinstance(place, tuple) and place[1] == self._table for place in point.committed)

    def on_mail(self, _message: object) -> None:
        pass

    def on_escape(self, what: str) -> None:
        self._escape = self._escape or what
