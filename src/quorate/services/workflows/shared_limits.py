"""Limits that several steps obey together."""

from typing import Any

from quorate.kernel.errors import UsageError
from quorate.services.queues.queue import Limit, _to_limit
from quorate.services.values import check_name
from quorate.services.workflows.operations import StepBase
from quorate.services.workflows.records import LIMITED_PREFIX, check_workflow_name


class SharedLimit:
    """Limits for the attempts of all steps that have this object as their `limit`, such as the calls of one API.

    Args:
        name: Its name in the cluster.
        limit: A `Limit` for all attempts together.
        group_limit: A `Limit` for the attempts of each group. Then each step needs a `group`.
    """

    def __init__(self, name: str, limit: Limit | None = None, *, group_limit: Limit | None = None) -> None:
        self.name = check_name(name, "the name of a limit")
        self.limit = limit
        self.group_limit = group_limit
        if limit is None and group_limit is None:
            raise UsageError(f"{name!r} needs a limit or a group_limit")
        # The options of its queue. What it does not declare is removed from there.
        self._queue_options = {"limit": limit or Limit.NONE, "group_limit": group_limit or Limit.NONE}
        for what, given in self._queue_options.items():
            _to_limit(given, what)
        # The workflow whose runs stand for the calls of its steps.
        self._home = check_workflow_name(LIMITED_PREFIX + name)
        # One queue has the attempts of all of them, so a worker that has one needs the others too.
        self._steps: list[Any] = []

    def _add(self, step: StepBase) -> None:
        if self._steps and self._steps[0].workers != step.workers:
            raise UsageError(f"all steps with the limit {self.name!r} need the same workers, unlike {step.name!r}")
        self._steps.append(step)


def limits_of(step_name: str, limit: Limit | SharedLimit | None, group_limit: Limit | None) -> SharedLimit | None:
    """Return what the options of a step declare. Limits of its own have its name."""
    if not isinstance(limit, SharedLimit):
        return None if limit is None and group_limit is None else SharedLimit(step_name, limit, group_limit=group_limit)
    if group_limit is not None:
        raise UsageError(f"give the group_limit to the SharedLimit {limit.name!r}, not to the step {step_name!r}")
    return limit
