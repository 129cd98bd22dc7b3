"""Gives plain handlers, steps and lock blocks their faults, and records their rows, keys and mail as effects."""

import contextlib
import sys
import traceback
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from quorate.client import RemoteExecutor
from quorate.kernel.processes import hooks
from quorate.races.escapes import refuse_escapes
from quorate.races.kinds import NOT_REPEATED
from quorate.races.outside import StandIn, Tap
from quorate.races.points import Point, Points, current_point, own_place
from quorate.races.source import PROBE, Scenario, owner_of
from quorate.races.trial import URL, Process, Trial
from quorate.sim.running import running_incarnation
from quorate.workers.app import App
from quorate.workers.connection import Connection

T = TypeVar("T")


class Threaded:
    """The `Watcher` of all trials of a proof."""

    def __init__(self, points: Points, scenario: Scenario) -> None:
        self.trial: Trial | None = None
        self._points = points
        points.watcher = self
        refuse_escapes(points)
        points.replace(hooks, "redirect", lambda _: URL if running_incarnation() else "")
        points.wrap(Connection, "blocking", lambda *_: self._process().sync)
        points.wrap(App, "_declare", _declare)
        points.wrap(RemoteExecutor, "write", self._write)
        for path in scenario.outside:
            if "." in path:
                owner, name = owner_of(path)
                points.replace(owner, name, StandIn(self._process, name))

    def _process(self) -> Process:
        assert self.trial is not None, "a process runs"
        return next(one for one in self.trial.processes if one.incarnation is running_incarnation())

    def _write(self, call: Callable[[], T], executor: object, *_: object) -> T:
        if not isinstance(executor, Tap) and current_point() is None and own_place():
            self._points.escape("writes with a client of its own; use `db` or an App")
        return call()

    def is_watching(self) -> bool:
        """See `Watcher`."""
        running = running_incarnation()
        return self.trial is not None and any(one.incarnation is running for one in self.trial.processes)

    def on_escape(self, what: str) -> None:
        """See `Watcher`."""
        trial = self._process().trial
        trial.obstacle = trial.obstacle or what

    def on_mail(self, message: Any) -> None:
        """See `Watcher`."""
        vars(sys.modules["django.core.mail"]).setdefault("outbox", []).append(message)
        (process := self._process()).trial.outside.record_mail(process, message.recipients())

    @contextlib.contextmanager
    def around(self, point: Point) -> Iterator[None]:
        """See `Watcher`."""
        process = self._process()
        process.progress()
        if process.reach("crash", "pause") == "crash":
            process.crash()
        yield
        if point.is_joined and NOT_REPEATED in process.trial.properties:
            process.trial.judge(NOT_REPEATED)  # the row commits with the acknowledgement, or not at all
        if point.committed:
            process.trial.outside.record_commit(process, point.committed)
        fault = process.reach("crash", "drop") if point.committed or point.kind == "outside" else ""
        if fault == "crash":
            process.crash()
        elif fault:
            raise point.lost_reply()


def _declare(call: Callable[[], None], *_: object) -> None:
    """Skip the declarations of the user's file. Each process runs it again, but an imported app exists only once."""
    modules = (frame for frame, _ in traceback.walk_stack(sys._getframe()) if frame.f_code.co_name == "<module>")
    if (module := next(modules, None)) is None or PROBE not in module.f_globals:
        call()
