"""Steps that name their workers, or have limits.

The call of such a step is a child, whose event has the name "@WORKERS{STEP}". The child is a run of the workflow
"@WORKERS", which calls the step as an ordinary one. So it has the same attempts, heartbeats, transaction and
cancellation, and the parent needs no worker meanwhile. The outcome of the child is that of its step, and only the
parent undoes it.

A step with limits is sent to the workflow "@limited.NAME" in the same way, after the name of the step or of its
`SharedLimit`. Each attempt there needs one job of a queue that has these limits.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from quorate.kernel.errors import BadPayload, UsageError
from quorate.services.values import decode
from quorate.services.workflows.code_digests import values_named_by
from quorate.services.workflows.definitions import AnyWorkflow, Step, Workflow
from quorate.services.workflows.interpreter import current
from quorate.services.workflows.operations import Call
from quorate.services.workflows.records import STEPS_PREFIX


class StepsWorkflow(Workflow[Any, ...]):
    """The workflow that runs the steps of some workers, or those that have the same limits."""

    _runs_sent_steps = True
    _code_digest = ""
    # The options of the queue for attempts; empty without limits.
    limits: dict[str, Any]
    # Where each step is defined, by its name.
    origins: dict[str, str]

    def check_beside(self, other: "StepsWorkflow") -> None:
        """Raise UsageError if another worker of the same queue would run another function for one of its steps."""
        for name, origin in self.origins.items():
            if other.origins.get(name, origin) != origin:
                raise UsageError(f"the steps {origin} and {other.origins[name]} have limits, and need different names")


def as_workflows(definitions: Iterable[Any]) -> list[Any]:
    """Return the workflows among some definitions, and one for the steps of each name of workers or with limits.

    The workers of a workflow also run the steps with limits that its code names, unless these name other workers.
    """
    workflows, steps, found = [], list[Step[..., Any]](), list[Step[..., Any]]()
    for one in definitions:
        if isinstance(one, Step) and one._home is not None:
            steps += [one, *([one.undo] if one.undo and one.undo._home and one.undo.workers == one.workers else ())]
            continue
        workflows.append(one)
        if isinstance(one, Workflow):
            named = [value for value in values_named_by(one.function) if type(value) is Step]
            found += [step for own in named for step in (own, own.undo) if step and step._home and not step.workers]
    by_home: dict[str, dict[str, Step[..., Any]]] = {}
    given = {step._home for step in steps}
    steps += [step for step in found if step._home not in given]
    steps += [other for step in steps if step._limits for other in step._limits._steps]
    for step in steps:
        known = by_home.setdefault(step._home or "", {})
        if known.setdefault(step.name, step).function != step.function:
            raise UsageError(f"two steps of the workers {step.workers or 'with limits'!r} have the name {step.name!r}")
        if _queue_options_of(step) != _queue_options_of(first := next(iter(known.values()))):
            raise UsageError(f"the steps {first.name!r} and {step.name!r} have different limits with the same name")
    return workflows + [_workflow_of(home, known) for home, known in by_home.items()]


def _queue_options_of(step: Step[..., Any]) -> dict[str, Any]:
    return {} if step._limits is None else step._limits._queue_options


def _workflow_of(home: str, steps: dict[str, Step[..., Any]]) -> AnyWorkflow:
    workers = home.removeprefix(STEPS_PREFIX)

    async def run_step(name: str, arguments: str, original: tuple[str, str, str | None] | None) -> None:
        undone = None
        try:
            step = steps[name]
            decoded = step._decode_call(msgspec.Raw(arguments))
            if original is not None:
                undone_name, path, result = original
                undone = Call[Any](steps.get(undone_name, step), None)
                kind = undone._result_type if undone_name in steps else Any
                undone.path, undone.has_succeeded, undone._result_type = path, result is not None, kind
                undone._value = result and decode(result.encode(), kind, f"the result of {undone_name!r}")
        except (KeyError, UsageError, BadPayload) as error:  # a worker with newer code may fit
            current()._report("Mismatch", f"this worker of {workers!r} lacks the step or its parameters: {error}")
        else:
            await current().start(Call(step, decoded, undone))

    workflow = StepsWorkflow(run_step, home)
    workflow.limits = _queue_options_of(next(iter(steps.values())))
    workflow.origins = {name: _origin_of(step.function) for name, step in steps.items()}
    return workflow


def _origin_of(function: object) -> str:
    return f"{getattr(function, '__module__', '')}.{getattr(function, '__qualname__', '')}"
