"""Steps that many workflows need. Their results are recorded, so a replay gets the same ones."""

from datetime import UTC, datetime
from uuid import UUID

from quorate.client import Database
from quorate.kernel import SECOND
from quorate.kernel.errors import Refused, UsageError
from quorate.services.values import check_name
from quorate.services.workflows.definitions import AnyWorkflow, step
from quorate.services.workflows.history import Undo
from quorate.services.workflows.operations import Operation
from quorate.services.workflows.runs import Run, name_of
from quorate.services.workflows.steps import current_step


def _database() -> Database:
    db = current_step()._db
    assert db is not None, "a worker runs this step"
    return db


@step(name="quorate.now", attempts=100)
async def now() -> datetime:
    """Return the time of the worker, in UTC. In a test it includes skipped time."""
    return datetime.fromtimestamp(_database().executor.env.clock.wall_ns() / SECOND, UTC)


@step(name="quorate.new_id", attempts=100)
async def new_id() -> UUID:
    """Return a random UUID."""
    return UUID(int=_database().executor.rng.getrandbits(128), version=4)


@step(name="quorate.send_signal", attempts=100)
async def _send(workflow: str, run_id: str, name: str, value: object) -> None:
    try:
        await Run(_database(), workflow, run_id).signal(name, value, key=current_step().key)
    except (Refused, UsageError, TypeError) as error:  # another attempt would fail in the same way
        raise Undo(str(error)) from error


def send_signal(workflow: AnyWorkflow | str, run_id: str, name: str, value: object = True) -> Operation[None]:  # noqa: FBT002
    """Send a signal to another run. `await` raises Failed if that run has ended or does not exist.

    If the worker dies, the signal is sent again with the same key, so the other run ignores the copy. If that run has
    ended meanwhile, `await` raises Failed although the signal has arrived.
    """
    return _send(
        name_of(workflow), check_name(run_id, "the id of a run"), check_name(name, "the name of a signal"), value
    )
