"""The work of the second process. It runs a test up to a target, searches from there, and ends the test.

Up to that action the test runs exactly as in the suite, also inside the transaction of a `TestCase`. So its fixtures
call no `on_commit` function that the suite would not call. The action itself is only ever performed inside a search.
"""

import contextlib
import dataclasses
import functools
import importlib
import math
import os
import signal
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NoReturn

import msgspec

from quorate.kernel.errors import UsageError
from quorate.races.django_templates import compile_templates
from quorate.races.finder.actions import JOBS, Action, Listener, NoRival, Position, Role, Send
from quorate.races.finder.clients import run_async, watch_clients
from quorate.races.finder.cure_checks import Cure, send_with
from quorate.races.finder.findings import sightings_of
from quorate.races.finder.lazy_imports import keep_imports_lazy
from quorate.races.finder.limits import allowed_count, limit_of, send_all
from quorate.races.finder.logins import watch_signatures
from quorate.races.finder.made_rivals import Rivals
from quorate.races.finder.messages import Message
from quorate.races.finder.needs import Usage
from quorate.races.finder.ninja_client import watch_ninja
from quorate.races.finder.plans import Ending, SearchResult, SharedAgenda, read_plan, separate_databases
from quorate.races.finder.probes import changed_names
from quorate.races.finder.survey import RESPONSE, Extent, SurveyCard, real_time_s, subject_of, survey
from quorate.races.finder.targets import CACHE, SESSIONS, Borrowed, Made, Target
from quorate.races.finder.tasks import job_of, watch_tasks
from quorate.races.finder.usage import usage_log
from quorate.races.finder.users import clear_local_caches, store_roles, user_table
from quorate.races.finder.views import DirectViews
from quorate.races.forks import NoVerdict
from quorate.races.points import has_django
from quorate.races.shared_sessions import shared_sessions
from quorate.races.source import Scenario
from quorate.sim.own_code import is_own_code

# These cannot commit with the rows of a view, so a crash can always lose them.
_LOST_IN_CRASHES: Final = ("mail", "mock", "cache", SESSIONS)
_LACK_OF_RIGHTS: Final = (401, 403)
_NOT_FOUND: Final = 404
_OTHER_USER_COUNT_MAX: Final = 3


class Searcher(Listener):
    """See the module. `skip` ends the present test. Creating it installs the hooks."""

    def __init__(self, directory: Path, skip: Callable[[str], NoReturn]) -> None:
        super().__init__()
        self.plan = read_plan(directory)
        self._agenda = SharedAgenda(directory, self.plan.agenda)
        self.usage_log = usage_log(directory)
        self._has_flushed = False
        self._skip = skip
        self._parent = os.getppid()
        self._databases = separate_databases(directory)
        self._views = DirectViews(self)
        # The present target with its number, until it has a result.
        self._pending: tuple[int, Target] | None = None
        # The earlier action of a pair, with its name, once the test has reached it.
        self._earlier: tuple[Send, str] | None = None
        # The budget begins with the first search, so creating the databases does not count.
        self._began_s: float | None = None
        self._is_interrupted = False
        watch_clients(self)
        watch_ninja(self)
        watch_tasks(self)
        watch_signatures()
        keep_imports_lazy()
        shared_sessions.watch(lambda: self.fixture)
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            signal.signal(signal.SIGINT, self._interrupt)

    def _interrupt(self, *_: object) -> None:
        """Raise KeyboardInterrupt once. A second one would end the removal of the databases."""
        if not self._is_interrupted:
            self._is_interrupted = True
            raise KeyboardInterrupt

    def run(self, run_test: Callable[[str], str]) -> None:
        """Search the targets. `run_test` runs a test with all its fixtures.

        If the test fails, it returns one line with the error, followed by the traceback. Otherwise it returns "".
        """
        while pending := self._agenda.take(self._can_search):
            target = pending[1]
            self._has_flushed = target.is_flushed
            self._pending = pending
            if self.usage_log is not None:
                self.usage_log.begin_test()
            self._earlier = None
            self.restart_numbers()
            try:
                error, _, details = run_test(target.test).partition("\n")
            finally:  # also after Ctrl-C, because Django cannot drop a database to which a keeper is connected
                self._views.end_test()
                self._databases.put_back()
            self._began_s = self._began_s or real_time_s()
            reason = f"run alone, the test does not reach the request{error and ': '}{error}"
            self._end(Ending.UNKNOWN, reason, details=details)

    def _can_search(self, target: Target) -> bool:
        if self._is_interrupted or os.getppid() != self._parent:
            return False  # a test has caught the interrupt, or the suite was killed
        if self._has_flushed and not target.is_flushed:
            return False  # a new database is needed
        return self._spent_s() < self.plan.budget_s

    def close(self) -> None:
        """Remove the copies of databases."""
        self._databases.close()

    def on_view(self, view: object) -> None:
        """See `Listener`."""
        if self.usage_log is not None:
            self.usage_log.note_view(view)

    @contextlib.contextmanager
    def watch(self, position: Position, action: Action) -> Iterator[None]:
        """See `Listener`."""
        if self._pending is not None:
            target = self._pending[1]
            with self._ending_on_errors():
                if position == (target.earlier or target.position):
                    store_roles(action.handed_rows)
                if position == target.earlier:
                    self._earlier = action.duplicate(), target.earlier_name or f"{action.method} {action.path}"
                    self._databases.remember(target.rewound)
                elif position == target.position:
                    self._search(*self._pending, action)
        if self._pending is None:  # also for later actions, because a test may catch the first exception
            self._databases.put_back()
            self._skip("the request has been searched")
        with self._ending_on_errors():
            self._databases.begin_action()
        try:
            yield
        finally:
            with self._ending_on_errors():
                self._databases.end_action()

    @contextlib.contextmanager
    def _ending_on_errors(self) -> Iterator[None]:
        try:
            yield
        except NoRival as obstacle:
            self._end(Ending.NO_RIVAL, str(obstacle))
        except (NoVerdict, UsageError) as obstacle:
            self._end(Ending.UNKNOWN, str(obstacle))
        except Exception:  # noqa: BLE001  (the test must not catch it)
            self._end(Ending.ERROR, traceback.format_exc())

    def _search(self, number: int, target: Target, action: Action) -> None:
        if self._began_s is None:
            self._load_modules()
            self._databases.remove_leftovers()
            self._began_s = real_time_s()
        deadline_s = math.inf if number in self.plan.uncut else self._began_s + self.plan.budget_s
        extent = Extent(deadline_s, self.plan.needs_one_failure, not target.is_pair)
        name = target.name or f"{action.method} {action.path}"
        own = (action.duplicate(), name)
        if CACHE in target.rewound:
            clear_local_caches()
        if target.made is not None:
            self._search_made(target, target.made, action, extent)
            return
        if target.earlier is not None:
            if self._earlier is None:
                raise NoVerdict("run alone, the test does not make both requests in the same order")
            card = self._survey([self._earlier, own], self._scenario(target), extent)
        elif target.borrowed is not None:
            card = self._survey_borrowed(target, target.borrowed, action, extent)
        else:
            members = [own, (action.duplicate(), name)] if target.kind == "race" else [own]
            card = self._survey(members, self._scenario(target), extent)
        # A pair that runs after its earlier action may have nothing left to do.
        must_write = target.writes and (target.earlier is None or target.rewound)
        # A recording also has the writes that are never committed, such as a flush in a view that only reads.
        is_undone = card.undone_status == target.status != 0
        if card.has_no_effect and must_write and not is_undone:
            self._end(Ending.UNKNOWN, f"run alone, {card.obstacle}")
        else:
            self._end(_ending_of(card), card.obstacle, card)

    def _survey(self, members: list[tuple[Send, str]], scenario: Scenario, extent: Extent) -> SurveyCard:
        def search(cure: Cure | None, *, needs_one_failure: bool) -> SurveyCard:
            own = [(functools.partial(send_with, cure, send) if cure else send, name) for send, name in requests]
            with contextlib.ExitStack() as stack:
                if cure is not None and cure.unique:
                    stack.enter_context(self._databases.with_unique_index(cure.table, cure.unique))
                stack.enter_context(shared_sessions.lent())
                # A finding is remembered with its cure, so the budget does not cut that check.
                whole = extent._replace(deadline_s=math.inf) if cure else extent
                return survey(own, scenario, whole._replace(needs_one_failure=needs_one_failure), login)

        self._databases.commit_fixtures()
        self._databases.rewind()
        requests, login = [(_as_request(send), name) for send, name in members], self._databases.login
        card = search(None, needs_one_failure=extent.needs_one_failure)
        _import_all(card.modules)
        compile_templates(card.templates)
        if not self.plan.needs_one_failure and not self._is_accepted(card):
            _check_cures(card, search)
        return card

    def _is_accepted(self, card: SurveyCard) -> bool:
        """Return whether no report will show the cures of a search. A made rival may only repeat a double click."""
        assert self._pending is not None, "a search has a target"
        number, target = self._pending
        alone = {target.name: msgspec.structs.replace(target, earlier_name="")} if target.made else {}
        sightings = sightings_of([SearchResult(number, target, Ending.FOUND, card=card)])
        serious = [one._replace(aliases=alone) for one in sightings if not one.failure.is_harmless]
        rows = [one for one in serious if one.subject not in (RESPONSE, SESSIONS)]
        return all(one.is_accepted(self.plan.accepted) for one in rows or serious)

    def _survey_borrowed(self, target: Target, borrowed: Borrowed, action: Action, extent: Extent) -> SurveyCard:
        def attempt(sender: Action) -> SurveyCard:
            own = (action.duplicate(), target.name or f"{action.method} {action.path}")
            members = [_borrowed(borrowed.message, target.earlier_name, sender), own]
            return self._survey(members, self._scenario(target), extent._replace(first_table=borrowed.table))

        def attempt_as(role: Role) -> SurveyCard:
            card = attempt(Rivals(action, self._databases).of_copies(role, (), 1)[0])
            card.other_role = role
            return card

        def attempt_by(number: int) -> SurveyCard:
            card = attempt(Rivals(action, self._databases).of_other_user(number))
            card.other_user = number
            return card

        if borrowed.user is not None:
            return attempt_by(borrowed.user)
        if not borrowed.table:  # a printed test has a role only if it needs one
            return attempt_as(borrowed.role) if borrowed.role else attempt(action)
        card = attempt(action)
        # The right may follow from a row, as for its author or for the manager of its team.
        with contextlib.suppress(NoRival):
            for number in range(_OTHER_USER_COUNT_MAX if action.credentials else 0):
                if card.refusal_status not in (*_LACK_OF_RIGHTS, _NOT_FOUND):
                    break
                if not (other := attempt_by(number)).is_refused:
                    return other
        if card.is_refused and borrowed.role and action.with_credentials is not None:
            card = attempt_as(borrowed.role)
        # The rights of the other user may be in groups or permissions, all of which a superuser of Django has.
        users = user_table() if has_django() and action.credentials else None
        if card.refusal_status in _LACK_OF_RIGHTS and users is not None and "is_superuser" in users.role_columns:
            with contextlib.suppress(NoRival):
                card = attempt_as(borrowed.role | {"is_superuser": True})
        return card

    def _search_made(self, target: Target, made: Made, action: Action, extent: Extent) -> None:
        """A rival that the application does not allow cannot race, which is a verdict too."""
        scenario, rivals = self._scenario(target), Rivals(action, self._databases)
        extent = extent._replace(first_table=made.table)
        name = target.name or f"{action.method} {action.path}"
        card = None
        if made.kind == "the limit":
            limit = limit_of(made, action.duplicate(), rivals, functools.partial(self._allowed_count, made, scenario))
            if not limit.requests:
                self._end(Ending.NO_EFFECT, limit.remark)
                return
            *earlier, first, second = limit.requests
            scenario = dataclasses.replace(scenario, setup=functools.partial(send_all, list(map(_as_request, earlier))))
            card = self._survey([(first, name), (second, name)], scenario, extent)
            for own in {id(failure.card): failure.card for failure in card.failures.values()}.values():
                own._remarks.insert(
                    0, ("limit", f"the last two of {len(limit.requests)} requests {limit.remark}".strip())
                )
        else:
            for rival in rivals.attempts(made, functools.partial(self._changed_names, made, scenario)):
                card = self._survey(
                    [(rival, target.earlier_name or name), (action.duplicate(), name)], scenario, extent
                )
                if not card.is_refused:
                    break
        if card is None or card.is_refused:
            self._end(Ending.NO_EFFECT, "refused")
        else:
            self._end(_ending_of(card), card.obstacle, card)

    def _changed_names(self, made: Made, scenario: Scenario, send: Send) -> set[str] | None:
        self._databases.commit_fixtures()
        with shared_sessions.lent():
            return changed_names(made.table, _as_request(send), scenario, self._databases.login)

    def _allowed_count(self, made: Made, scenario: Scenario, requests: Sequence[Send]) -> tuple[int, bool]:
        self._databases.commit_fixtures()
        with shared_sessions.lent():
            return allowed_count(made.table, list(map(_as_request, requests)), scenario, self._databases.login)

    def _load_modules(self) -> None:
        """Do once what the first run of each search would otherwise do."""
        _import_all(self.plan.modules)
        for module in list(sys.modules.values()):
            if isinstance(path := getattr(module, "__dict__", {}).get("__file__"), str):
                is_own_code(path)
        if has_django():
            with contextlib.suppress(Exception):
                _ = importlib.import_module("django.urls").get_resolver().reverse_dict

    def _scenario(self, target: Target) -> Scenario:
        plan = self.plan
        shared: dict[str, Any] = {"kind": target.kind, "redis": plan.redis, "allow_database": self._databases.names}
        if target.kind == "crash":
            return Scenario(ignore=[*plan.ignore, *_LOST_IN_CRASHES], **shared)
        return Scenario(
            switches=plan.switch_count_max, ignore=plan.ignore, retry_conflicts=plan.retries_conflicts, **shared
        )

    def _spent_s(self) -> float:
        return 0.0 if self._began_s is None else real_time_s() - self._began_s

    def _end(self, ending: Ending, reason: str, card: SurveyCard | None = None, details: str = "") -> None:
        """Give the present target its result, unless it has one."""
        if self._pending is not None:
            number, target = self._pending
            self._pending = None
            result = SearchResult(number, target, ending, reason, card, self._spent_s(), self._usage(target))
            self._agenda.give(result._replace(traceback=details))

    def _usage(self, target: Target) -> Usage | None:
        if self.usage_log is None:
            return None
        files = self.plan.files
        tests = [target.test, target.borrowed.test] if target.borrowed else [target.test]
        return self.usage_log.usage([files[test] for test in tests], set(files.values()))


def _check_cures(whole: SurveyCard, search: Callable[..., SurveyCard]) -> None:
    """Add to the card of each finding the first cure with which the search finds only those of other stale reads."""
    results: dict[tuple[str, bool], SurveyCard | None] = {}
    serious = [failure for failure in whole.failures.values() if not failure.is_harmless]
    for failure in {id(failure.card): failure for failure in serious}.values():
        card, read = failure.card, failure.cause[:1]
        assert isinstance(card, SurveyCard)
        others = _symptoms_in(whole) - _symptoms_in(whole, read) if card.kind == "race" else set()
        for cure in card.cures:
            if (key := (cure.text, not others)) not in results:
                results[key] = None
                with contextlib.suppress(NoRival, NoVerdict, UsageError):
                    results[key] = search(cure, needs_one_failure=not others)
            if (cured := results[key]) is not None and not cured.obstacle and _symptoms_in(cured) <= others:
                card._remarks = [row for row in card._remarks if row[0] != "cure"] + [("cure", f"checked: {cure.text}")]
                break


def _symptoms_in(card: SurveyCard, read: tuple[str, ...] | None = None) -> set[tuple[str, str]]:
    """Return the subject and the symptom of all that does harm, or only of what follows from one stale read."""
    return {
        (subject_of(key), symptom)
        for key, failure in card.failures.items()
        if not failure.is_harmless and read in (None, failure.cause[:1])
        for symptom in failure.symptoms or [""]
    }


def _as_request(send: Send) -> Send:
    return functools.partial(shared_sessions.as_request, send, run_async)


def _borrowed(message: Message, name: str, host: Action) -> tuple[Send, str]:
    """Return an action of another test, and its name."""
    if message.method in JOBS:
        return job_of(message), name or f"{message.method} {message.path}"
    if host.borrow is None or host.message is None:
        raise NoVerdict("the client of this request cannot send another one")
    aimed = message.aimed_at(host.message)
    return host.borrow(aimed), name or f"{aimed.method} {aimed.path}"


def _import_all(modules: Iterable[str]) -> None:
    for name in modules:
        with contextlib.suppress(Exception):
            importlib.import_module(name)


def _ending_of(card: SurveyCard) -> Ending:
    if any(not failure.is_harmless for failure in card.failures.values()):
        return Ending.FOUND
    if card.has_no_effect:
        return Ending.NO_EFFECT
    if card.is_out_of_time:
        return Ending.OUT_OF_TIME
    if card.obstacle:
        return Ending.UNKNOWN
    return Ending.HELD
