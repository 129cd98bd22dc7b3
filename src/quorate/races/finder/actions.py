"""The actions of a test are its requests, and the views, tasks and commands that it calls. Each has a position."""

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Any, Final, Literal, NamedTuple

import msgspec

from quorate.races.finder.messages import Message

Send = Callable[[], object]
# The values of the columns that tell what a user may do.
Role = dict[str, bool | int | str | None]
# Users have pasted tests that name a request by its number. So each new kind of action has a series of its own.
Series = Literal["request", "call", "command"]
# All with which a client may sign in: headers by their names in lower case, cookies after `COOKIE`, and the key of the
# user of `force_authenticate`.
Credentials = Mapping[str, str]
COOKIE: Final = "cookie "
TASK: Final = "task"
COMMAND: Final = "command"
# The methods of the actions that no client sends.
JOBS: Final = (TASK, COMMAND)


class NoRival(Exception):
    """A rival cannot be made. The message says why."""


class Action(NamedTuple):
    """What a test is about to do."""

    # That of HTTP, or one of `JOBS`.
    method: str
    # Its path until its route is known, or the name of its view, task or command.
    path: str
    # Returns a function that does it once, and shares no body, cookies or user with the test.
    duplicate: Callable[[], Send]
    series: Series = "request"
    # For the clients that can exchange requests: this one as data, and a `duplicate` that sends another one instead.
    # A job has only the first, and only if its arguments are plain data.
    message: Message | None = None
    borrow: Callable[[Message], Send] | None = None
    credentials: Credentials = {}  # noqa: RUF012  (never changed)
    # The objects of Django's models that the test gives to the view; see `users`.
    handed_rows: Sequence[Any] = ()
    # Returns the same request with other credentials; see `logins`.
    with_credentials: "Callable[[Credentials], Action] | None" = None
    # Returns the further ones that only code of the test can tell; see `overrides`.
    hidden_credentials: Callable[[], Credentials] = dict


class Position(msgspec.Struct, frozen=True):
    """Finds an action again in another run of its test."""

    # From 1. Each fixture counts by itself, because one with a wider scope runs only for some tests.
    number: int
    fixture: str = ""
    series: Series = "request"


class Listener:
    """Numbers the actions of each test. What an action does within itself is part of it."""

    def __init__(self) -> None:
        self._fixtures = [""]
        self._counts: Counter[tuple[str, Series]] = Counter()
        self.is_in_action = False

    @property
    def fixture(self) -> str:
        """The name of the one that runs now, or ""."""
        return self._fixtures[-1]

    def restart_numbers(self) -> None:
        """Handle the end of a test."""
        self._counts.clear()

    @contextlib.contextmanager
    def in_fixture(self, name: str) -> Iterator[None]:
        """Count for a fixture, or with the empty name for the test itself."""
        self._fixtures.append(name)
        try:
            yield
        finally:
            self._fixtures.pop()

    @contextlib.contextmanager
    def around(self, action: Action) -> Iterator[None]:
        """Surround an action."""
        if self.is_in_action:
            self.on_inner(action)
            yield
            return
        fixture = self.fixture
        self._counts[fixture, action.series] += 1
        self.is_in_action = True
        try:
            with self.watch(Position(self._counts[fixture, action.series], fixture, action.series), action):
                yield
        finally:
            self.is_in_action = False

    def watch(self, position: Position, action: Action) -> AbstractContextManager[None]:
        """Surround an action of the test itself."""
        raise NotImplementedError

    def on_inner(self, action: Action) -> None:
        """Handle an action within another one, such as a task that a view enqueues."""

    def on_route(self, pattern: str) -> None:
        """Handle that the view of the present request is known."""

    def on_view(self, view: object) -> None:
        """Handle the function to which the present request is routed."""

    def on_status(self, status: int) -> None:
        """Handle that the present request has its response."""

    def on_no_view(self) -> None:
        """Handle that the present call has returned no response, and so has only prepared its request."""
