"""Steps that name their workers.

The call of such a step is a child, whose event has the name "@WORKERS{STEP}". The child is a run of the workflow
"@WORKERS", which calls the step as an ordinary one. So it has the same attempts, heartbeats, transaction and
cancellation, and the parent needs no worker meanwhile. The outcome of the child is that of its step, and only the
parent undoes it.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from quorate.kernel.errors import BadPayload, UsageError
from quorate.services.values import decode
from quorate.services.workflows.definitions import AnyWorkflow, Step, Workflow
from quorate.services.workflows.interpreter import current
from quorate.services.workflows.operations import Call
from quorate.services.workflows.records import STEPS_PREFIX


def as_workflows(definitions: Iterable[Any]) -> list[Any]:
    """Return the workflows among some definitions, and one for the steps of each name of workers."""
    workflows, steps = [], dict[str, dict[str, Step[..., Any]]]()
    for one in definitions:
        if not isinstance(one, Step) or one.workers is None:
            workflows.append(one)
            continue
        for step in [one, *([one.undo] if one.undo and one.undo.workers == one.workers else ())]:
            if steps.setdefault(one.workers, {}).setdefault(step.name, step).function != step.function:
                raise UsageError(f"two steps of the workers {one.workers!r} have the name {step.name!r}")
    return workflows + [_workflow_of(workers, known) for workers, known in steps.items()]


def _workflow_of(workers: str, steps: dict[str, Step[..., Any]]) -> AnyWorkflow:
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

    workflow = Workflow(run_step, STEPS_PREFIX + workers)
    workflow._runs_sent_steps, workflow._code_digest = True, ""
    return workflow
