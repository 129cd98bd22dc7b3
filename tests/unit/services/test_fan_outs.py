"""The cost and the order of `parallel` and `settle`, without a cluster."""

import contextlib

import msgspec
import pytest

from quorate.services.workflows import Event, branch, parallel, settle, sleep, step, workflow
from quorate.services.workflows.interpreter import Interpreter
from tests.costs import assert_within


@step
async def echo(number: int) -> int:
    return number


def history_of(flow, *args):
    """Return the history of a run whose operations succeed in the order of their start."""
    first = Event("started", name=flow.name, data=flow.encode_arguments(args))
    with contextlib.closing(Interpreter(flow, [first])) as interpreter:
        while interpreter.pending:
            interpreter.apply(next(iter(interpreter.pending.values()))._event("succeeded", data=msgspec.Raw(b"1")))
        assert interpreter.outcome()[0] == "succeeded"
        return interpreter.history


@pytest.mark.slow
def test_the_cost_of_an_item_does_not_grow_with_the_items_that_run_beside_it():
    @workflow
    async def pages(concurrency: int) -> None:
        await parallel(echo, range(2_000), concurrency=concurrency, flat=True)

    assert_within(3, lambda: history_of(pages, 1_000), lambda: history_of(pages, 2), "a wide fan-out")


@pytest.mark.parametrize("watched", [0, 1])
def test_a_fan_out_and_another_branch_continue_in_the_order_of_their_latest_waits(watched):
    """Stored histories have this order. The fan-out waits before the watcher, and again after its first item."""

    @workflow
    async def flow() -> None:
        started = []

        def start(name):
            started.append(sleep(1, name=name))
            return started[-1]

        async def watch():
            await started[watched]
            await sleep(1, name="watcher")

        fan_out = settle(start, "abcd", concurrency=2, flat=True)
        await branch(watch)
        await fan_out

    names = [event.name for event in history_of(flow) if (event.type, event.kind) == ("started", "sleep")]
    assert names == ["a", "b", "c", "watcher", "d"]
