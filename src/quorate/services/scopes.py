"""Keeps the queues, schedules, runs, streams, locks and idempotency keys of the projects in one cluster apart.

Programs use the same names in all projects. Only the keys differ: the project "staging" stores the queue "mails" as
"staging::mails". Release 0.6.0 has stored it as "mails" for all projects, and no key is ever moved. So one project of
the cluster, the owner, keeps those plain names, and shares them with its processes of 0.6.0 and with clients that have
no name. The cluster records the owner when the first process of any project asks for it:

projects with queues of tasks     the owner
none, or only the one that asks   the one that asks, whichever of its names the queues have
only another one                  none yet, and the one that asks is refused; but undecided if an `App` asks, which
                                  may have got its name only now
several                           undecided: all projects use the plain names, until `quorate cluster owner` chooses

The keys do not tell whether a refused project is new, or has used plain names without any task. Nor do they tell a
queue of tasks from another one with a colon in its name. So a guess could take a project's records and jobs from it.

A process asks once, so its locks and workers never change their keys.

Tests have a scope of their own, which stores that queue as "test_app:mails~N". The number puts it into the Raft group
of the test database, however many groups there are. Objects that were made before the tests began, as those of a module
are, must follow too, so they ask for their stored name at each use.
"""

import functools
import itertools
import json
import re
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from quorate.base.common.projects import OWNER_KEY, SERVICE_KINDS, TESTS_PREFIX, UNDECIDED, digest_of_project
from quorate.base.common.queue_messages import split_lane
from quorate.base.common.slots import place_of, slot_of
from quorate.client import Database
from quorate.kernel.errors import Denied, UsageError
from quorate.kernel.processes import hooks, per_process

_SEPARATOR: Final = "::"
_OF_A_PROJECT: Final = re.compile(rf"[\w.-]+{_SEPARATOR}")
_ADDED_NUMBER: Final = re.compile(r"[~#]\d+(?=(\{\w+\})?$)")


class NameScope(NamedTuple):
    """The names of a project that is not the owner, or of one run of tests."""

    name: str
    # Names that begin with one of these belong to it already, as the queues of its tasks do.
    own_prefixes: tuple[str, ...]
    # That of the cluster. 0 for tests.
    group_count: int = 0
    # Of tests: the project that all their processes share, which has their files.
    files_name: str = ""


class Ownership(NamedTuple):
    """What a cluster has answered."""

    # The digest of the owner; None while all projects use the plain names.
    owner: str | None
    group_count: int

    def scope_of(self, project: str) -> NameScope | None:
        """Return None for a project that uses the plain names."""
        if self.owner in (None, digest_of_project(project)):
            return None
        return NameScope(project, (f"{project}:",), self.group_count)


finders: Final[list[Callable[[str], NameScope | None]]] = []
"""Functions of frameworks. Given the URL of a cluster, each returns the scope of the tests that run there now."""

RunApart: TypeAlias = Callable[[Callable[[Database], Coroutine[Any, Any, None]]], None]
"""Runs a function with a new client on a loop of its own, and blocks meanwhile."""


class Project:
    """The application to which a client belongs.

    Args:
        cluster: The URL of its cluster; empty for a client that a program has opened itself.
        name: Empty if it has none.
        run_apart: Keys are computed without `await`. So a name that is used before `learn` blocks for this.
        task_names: The other names that its queues of tasks begin with.
        is_name_new: Whether release 0.6.0 has run it without this name.
    """

    def __init__(
        self,
        cluster: str = "",
        name: str = "",
        run_apart: RunApart | None = None,
        *,
        task_names: Sequence[str] = (),
        is_name_new: bool = False,
    ) -> None:
        self.cluster = cluster
        self.name = name
        self._run_apart = run_apart
        self._names = (name, *task_names)
        self._own_prefixes = tuple(f"{own}:" for own in self._names)
        self._is_name_new = is_name_new
        self._ownership: Ownership | None = None

    async def learn(self, db: Database) -> None:
        """Ask any client of the cluster for the owner. Call it before the project makes its first queue of tasks."""
        if self._ownership is None and self._has_real_name():
            ownership = await _find_ownership(db, self._names, is_name_new=self._is_name_new)
            self._ownership = self._ownership or ownership  # another thread may have been first

    def name_for(self, service: str) -> str:
        """Return the project to record in a ticket for a service; empty if its name is the same in all projects."""
        return "" if _split(service)[1].startswith(self._own_prefixes) else self.name

    def stored_name(self, service: str) -> str:
        """Return the name in the keys of a queue or a stream."""
        scope = self._scope_for(service)
        return service if scope is None else _stored_in(scope, service)

    async def stored_name_in(self, db: Database, project: str, service: str) -> str:
        """Like `stored_name`, for the service of a ticket, which an `App` with another name may have written."""
        scope = self.scope_of_tests()
        if scope is None and project and not hooks.redirect(self.cluster):
            if self._ownership is None:
                self._ownership = await _find_ownership(db, [project], is_name_new=True)
            scope = self._ownership.scope_of(project)
        return service if scope is None else _stored_in(scope, service)

    def prefix_for(self, name: str) -> str:
        """Return what precedes the name of a lock or an idempotency key. It leaves a hash tag in force."""
        scope = self._scope_for(name)
        return "" if scope is None or name.startswith(scope.own_prefixes) else scope.name + _SEPARATOR

    def prefix_of_keys(self) -> bytes:
        """Return what precedes a plain key. Only tests have their own."""
        scope = self.scope_of_tests()
        return b"" if scope is None else prefix_of_tests(scope.name)

    def stored_bucket(self, bucket: str) -> str:
        """Return the name in the keys of a bucket. Only tests have their own; that of their uploads already is."""
        scope = self.scope_of_tests()
        if scope is None or bucket.startswith(TESTS_PREFIX) or bucket == scope.files_name:
            return bucket
        return scope.files_name + _SEPARATOR + bucket

    def visible_names(self, stored_names: Iterable[str]) -> list[str]:
        """Return the names for which `stored_name` returns one of these. Without a name, all are visible."""
        if (scope := self._scope_for("")) is None:
            return [stored for stored in stored_names if not (self.name and _OF_A_PROJECT.match(_split(stored)[1]))]
        names = []
        for stored in stored_names:
            kind, rest = _split(stored)
            if rest.startswith((*scope.own_prefixes, *(self._own_prefixes if scope.group_count else ()))):
                short = kind + rest.removeprefix(scope.name + (_SEPARATOR if scope.group_count else ":"))
                candidates = (short, _ADDED_NUMBER.sub("", short), stored)
                names.append(next(name for name in candidates if self.stored_name(name) == stored))
        return names

    def scope_of_tests(self) -> NameScope | None:
        """Return the scope of the tests that run now."""
        if self.cluster:
            for find in finders:
                if scope := find(self.cluster):
                    return scope
        return None

    def _has_real_name(self) -> bool:
        """A simulated cluster has only one project."""
        return bool(self.name) and not hooks.redirect(self.cluster) and self.scope_of_tests() is None

    def _scope_for(self, service: str) -> NameScope | None:
        if (scope := self.scope_of_tests()) or not self.name_for(service) or not self._has_real_name():
            return scope
        if self._ownership is None:
            assert self._run_apart is not None, "it has a name"
            self._run_apart(self.learn)
        return None if self._ownership is None else self._ownership.scope_of(self.name)


per_process(Project, _ownership=lambda _first: None)
NO_PROJECT: Final = Project()


def prefix_of_tests(name: str) -> bytes:
    """Return what precedes the keys of some tests. Its hash tag puts them into the Raft group of their queues."""
    return f"{name}{_SEPARATOR}{{{name}}}".encode()


def project_of(db: object) -> Project:
    """Return the project of a client."""
    return getattr(db, "_project", None) or NO_PROJECT


async def _find_ownership(db: Database, names: Sequence[str], *, is_name_new: bool) -> Ownership:
    """Read the owner, and record it by the table of this module if there is no record."""
    try:
        owner = await db.get(OWNER_KEY)
        status = json.loads(await db.executor.admin([b"STATUS"]))
        if owner is None and (projects := status.get("projects")) is not None:  # a node of 0.6.0 cannot tell
            chosen = _choose_owner(projects, names, is_name_new=is_name_new)
            owner = await db.execute("SET", OWNER_KEY, chosen, "NX", "GET") or chosen
    except Denied:  # its own rules name the keys that this login uses
        return Ownership(None, 1)
    return Ownership(None if owner in (None, UNDECIDED) else owner.decode(), status["counters"].get("groups", 1))


def _choose_owner(projects: list[str], names: Sequence[str], *, is_name_new: bool) -> bytes:
    own = [*map(digest_of_project, names)]
    if {*projects} <= {*own}:
        return own[0].encode()
    if len(projects) == 1 and not is_name_new:
        raise UsageError(
            f"the cluster has no owner yet, and only another project than {names[0]!r} has tasks there. If the stored "
            f"jobs, runs and `once` records are those of {names[0]}, run `quorate cluster owner {names[0]} --force`. "
            "Otherwise run that command with the name of their project"
        )
    return UNDECIDED


def _split(name: str) -> tuple[str, str]:
    kind = next(filter(name.startswith, SERVICE_KINDS), "")
    return kind, name.removeprefix(kind)


@functools.lru_cache(4096)
def _stored_in(scope: NameScope, name: str) -> str:
    base, lane = split_lane(name)
    if lane:
        return _stored_in(scope, base) + lane
    kind, rest = _split(name)
    if rest.startswith(scope.own_prefixes):
        return name
    if not scope.group_count:
        slot = slot_of(scope.name.encode())
        of_tests = (f"{kind}{scope.name}:{rest}~{number}" for number in itertools.count())
        return next(stored for stored in of_tests if slot_of(stored.encode()) == slot)
    # It stays in the group of its plain name, so the same transactions are possible in all projects.
    first, place = f"{kind}{scope.name}{_SEPARATOR}{rest}", place_of(b"{%b}" % name.encode(), scope.group_count)
    candidates = itertools.chain([first], (f"{first}#{number}" for number in itertools.count(1)))
    return next(stored for stored in candidates if place_of(b"{%b}" % stored.encode(), scope.group_count) == place)
