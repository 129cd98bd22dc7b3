"""The program of each conformance case, written with our API from the case's description. `event` is its input."""

import asyncio
import base64
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Annotated, Any

import pydantic

from quorate.services.workflows import (
    Failed,
    Observer,
    branch,
    current_step,
    parallel,
    settle,
    signal,
    sleep,
    step,
    workflow,
)


@dataclass
class Probe:
    """What handlers tell the runner."""

    log: list[dict[str, Any]] = field(default_factory=list)
    wants_crash: bool = False

    def say(self, message):
        self.log.append({"message": message})


PROBE = Probe()


class TransientError(Exception):
    pass


@dataclass
class Message:
    id: str
    message: str
    timestamp: datetime


class Encoded(pydantic.BaseModel):
    """A value with its own serialiser."""

    text: Annotated[str, pydantic.PlainSerializer(lambda text: base64.b64encode(text.encode()).decode())]

    @pydantic.field_validator("text")
    @classmethod
    def read(cls, text, info):
        return base64.b64decode(text).decode() if info.mode == "json" else text


class Plugin(Observer):
    """Logs our three hooks as their six. The hooks of operations and attempts are about steps."""

    def __init__(self, name, *, is_faulty=False):
        self.name, self.is_faulty = name, is_faulty

    def report(self, run, *hooks, **fields):
        PROBE.log += [{"run": run.address.id, "plugin": self.name, "hook": hook, **fields} for hook in hooks]
        if self.is_faulty:
            raise TransientError("on purpose")

    def on_wake(self, run, *, is_first):
        self.report(run, "invocation-start", first=is_first)

    def on_event(self, run, event):
        hooks = {
            "started": ["operation-start", "attempt-start"],
            "retried": ["attempt-start"],
            "delayed": ["attempt-end"],
        }.get(event.type, ["attempt-end", "operation-end"])
        outcome = "FAILED" if event.error else "SUCCEEDED"
        if event.kind == "step":
            self.report(run, *hooks, op=event.path, n=event.attempt, status=outcome, outcome=outcome)

    def on_leave(self, run):
        self.report(run, "invocation-end", status=run.status.upper())


async def identity(value):
    return value


async def fail(*_):
    raise TransientError("on purpose")


@step
async def greet(name):
    PROBE.say(f"Greeting step started for: {name}")
    greeting = f"Hello, {name}!"
    PROBE.say(f"Greeting step completed with: {greeting}")
    return greeting


@step
async def greet_once(name):
    PROBE.say(f"Greeting step running for: {name}")
    return f"Hello, {name}!"


echo = step(identity)
broken = step(attempts=1)(fail)
echo_child = workflow(identity)
broken_child = workflow(fail, fail_on=Exception)


def flaky(failure_count, value=None, **options):
    async def attempt():
        return value if current_step().number > failure_count else await fail()

    return step(**options)(attempt)()


def crashing(line, value, **options):
    async def attempt():
        PROBE.say(line)
        if current_step().number == 1:
            PROBE.wants_crash = True
            await asyncio.Event().wait()
        return value

    return step(**options)(attempt)()


async def then(operation, *functions):
    """Pass the result through some functions, each of which returns an awaitable."""
    value = await operation
    for function in functions:
        value = await function(value)
    return value


async def returning(operation, function):
    return function(await operation)


async def caught(operation, fallback="recovered"):
    try:
        return await operation
    except Failed:
        return fallback


async def then_sleep(operation, span=1):
    value = await operation
    await sleep(span)
    return value


async def logged(line, operation):
    PROBE.say(line)
    return await operation


async def two_sleeps(_):
    return {"completedWaits": len([await sleep(2, name=name) for name in ("wait-1", "wait-2")])}


async def callback(name, within=None, meanwhile=None, heartbeat=None):
    """A callback is a signal. Our timeout returns None, theirs raises."""
    answer = signal(name, within=within, heartbeat=heartbeat)
    if meanwhile:
        await meanwhile()
    if await answer is None and within:
        raise Failed("Timeout", name)
    return await answer


async def two_callbacks(names, order):
    answers = [signal(name) for name in names]
    return [await answer for answer in order(answers)]


async def typed_callback(name):
    message = await signal(name, Message)
    return {"received": {**vars(message), "timestamp": int(message.timestamp.timestamp())}}


def submitted(name, within=None, submit=lambda: echo(None), heartbeat=None):
    """Their wait_for_callback is a branch with a signal and a step."""
    return branch(callback, name, within, submit, heartbeat, name=name)


def poll(state, is_done, check=lambda count: count + 1, *, every=1, limit=60, name="check", kind=Any):
    """Their wait_for_condition is a loop with a step and a sleep."""

    @step(name=name, attempts=1)
    async def attempt(state, number) -> kind:
        state = check(state)
        return state if is_done(state) or number < limit else await fail()

    async def loop(state):
        number = 1
        while not is_done(state := await attempt(state, number)):
            await sleep(every)
            number += 1
        return state

    return branch(loop, state, name="poll")


def count_to(goal, start=0, **options):
    return poll(start, lambda count: count >= goal, **options)


def advance(state):
    return {"status": "DONE" if state["attempts"] + 1 >= 2 else "PENDING", "attempts": state["attempts"] + 1}


async def append_twice(_):
    start, is_done = Encoded(text=""), lambda state: len(state.text) >= 2
    return (await poll(start, is_done, lambda state: Encoded(text=state.text + "x"), kind=Encoded)).text


def each(function, items, **options):
    return parallel(function, items, concurrency=1, **options)


async def ok_or_fail(item):
    return await fail() if item == "fail" else item


COUNTS = "completionReason successCount failureCount totalCount"


async def batch(text, fields=COUNTS + " status", **options):
    """Run a branch for each word, and describe what `settle` returns with the names of their batch result."""
    items = text.split()
    calls = await settle(ok_or_fail, items, concurrency=1, **options)
    errors = [call.error for call in calls if call.error]
    early_reason = "FAILURE_TOLERANCE_EXCEEDED" if calls[-1].error else "MIN_SUCCESSFUL_REACHED"
    summary = {
        "completionReason": "ALL_COMPLETED" if len(calls) == len(items) else early_reason,
        "status": "FAILED" if errors else "SUCCEEDED",
        "hasFailure": bool(errors),
        "successCount": len(calls) - len(errors),
        "failureCount": len(errors),
        "errorCount": len(errors),
        "totalCount": len(calls),
    }
    return {name: summary[name] for name in fields.split()}


def step_and_sleep(value):
    return then_sleep(echo(value))


# Cases that describe the same program in our API share a line.
_HANDLERS: dict[str, Callable[[Any], Any]] = {
    "1-1 1-7": greet,
    "1-2": step(name="custom_step_name")(greet.function),
    "1-3": lambda _: then(echo("first"), lambda text: echo(f"{text}_second")),
    "1-4": lambda event: echo({"user": event, "count": len(event["tags"])}),
    "1-5": echo,
    "1-8": lambda _: then_sleep(echo("computed"), 2),
    "1-9": lambda _: step_and_sleep("cached_value"),
    "1-10": lambda _: then_sleep(caught(broken())),
    "1-11 10-3": lambda _: flaky(1, "Operation succeeded", attempts=2),
    "1-12": lambda _: step(attempts=4, delays=[1])(fail)(),
    "1-13": lambda _: flaky(2),
    "1-14": lambda _: flaky(2, delays=[2, 6, 18]),
    "1-15": lambda _: flaky(1, retry_on=TransientError),
    "1-16": lambda _: flaky(1, retry_on=OSError),
    "1-17": lambda event: crashing(event, None, attempts=1, name="at_most_once_flaky_step"),
    "1-18": lambda event: crashing(event, "succeeded on second attempt"),
    "1-19 10-7": broken,
    "1-20": lambda _: then(caught(broken(), "fallback_result"), echo),
    "2-1 10-6": lambda _: sleep(2),
    "2-2": lambda _: sleep(2, name="custom_wait_name"),
    "2-3": two_sleeps,
    "2-4": lambda _: sleep("1m"),
    "2-5": lambda _: sleep("1h"),
    "3-1": lambda event: branch(echo, event),
    "3-2": lambda event: branch(echo, event["value"], name=event["name"]),
    "3-3": lambda event: branch(lambda: then(echo(event), echo)),
    "3-4": lambda _: branch(broken),
    "3-5": lambda event: then(caught(branch(broken), event), echo),
    "3-6": lambda event: branch(lambda: then(echo(event), lambda value: branch(echo, value))),
    "3-7": lambda event: branch(flaky, 1, event),
    "3-8": lambda _: branch(step(attempts=2)(fail)),
    "3-9": lambda event: then_sleep(branch(echo, event)),
    "3-10": lambda event: branch(step_and_sleep, event),
    "3-11": lambda event: then_sleep(branch(lambda: logged(event, returning(echo("x"), lambda x: x * 300_000)))),
    "3-12": lambda event: branch(crashing, event, event),
    "3-13": lambda event: then(branch(lambda: then_sleep(identity(event))), echo),
    "3-15": lambda _: branch(fail),
    "3-16": lambda _: branch(identity, None),
    "3-17": lambda event: then_sleep(branch(lambda: logged(event, identity(event)))),
    "3-18": lambda event: then(branch(step_and_sleep, event), step_and_sleep),
    "4-1 4-6": signal,
    "4-2": lambda _: signal("approval"),
    "4-3": lambda event: callback(event, 5),
    "4-4": lambda event: signal(event, heartbeat=5),
    "4-5": lambda event: signal(event, heartbeat=10),
    "4-7": lambda event: callback(event, None, lambda: echo(None)),
    "4-8": lambda event: callback(event, 5, lambda: echo(None)),
    "4-9 4-10": lambda event: callback(event, None, lambda: sleep(5)),
    "4-11": lambda event: callback(event, 3, lambda: sleep(6)),
    "4-12": lambda event: then_sleep(signal(event), 2),
    "4-13": lambda event: then_sleep(caught(signal(event)), 2),
    "4-14": lambda event: then_sleep(caught(callback(event, 3)), 2),
    "4-15": typed_callback,
    "4-16": lambda event: returning(signal(event, int), lambda count: {"count": count, "doubled": 2 * count}),
    "4-17": lambda event: then(signal(event[0]), lambda a: returning(signal(event[1]), lambda b: [a, b])),
    "4-18": lambda event: two_callbacks(event, list),
    "4-19": lambda event: two_callbacks(event, reversed),
    "5-1 5-3 5-4": echo_child,
    "5-2 5-8": lambda event: echo_child(event["payload"]),
    "5-5": broken_child,
    "5-6": lambda _: caught(broken_child()),
    "5-7": lambda _: echo_child("x" * 250_000),
    "5-9": lambda event: then_sleep(echo_child(event)),
    "5-10": lambda _: then_sleep(caught(broken_child())),
    "5-11": lambda event: then(echo(event), echo_child),
    "5-12": lambda event: then(echo_child(event), echo),
    "5-13": lambda event: branch(echo_child, event),
    "5-14": lambda event: then(echo_child(event), echo_child),
    "6-1": count_to,
    "6-2": lambda event: count_to(5, event, check=lambda count: count),
    "6-3": lambda event: count_to(event, name="poll-status"),
    "6-4": lambda event: count_to(event, 5),
    "6-5": lambda event: count_to(event, every=2),
    "6-6": lambda event: poll(event, lambda _: False, limit=3),
    "6-7": lambda _: count_to(1, check=lambda count: 1 / count),
    "6-8": lambda _: caught(count_to(1, check=lambda count: 1 / count)),
    "6-9": lambda _: poll({"status": "PENDING", "attempts": 0}, lambda state: state["status"] == "DONE", advance),
    "6-10": lambda _: poll(0, lambda _: True, lambda _: None),
    "6-11": append_twice,
    "6-12": lambda event: then(count_to(event), lambda count: echo(10 * count)),
    "6-13": lambda _: then(count_to(2), lambda count: count_to(4, count)),
    "7-1 7-4 7-15": submitted,
    "7-2 7-3": lambda _: submitted("approval"),
    "7-5": lambda event: submitted(event, 3),
    "7-6": lambda event: caught(submitted(event)),
    "7-7": lambda event: submitted(event, None, step(attempts=2)(fail)),
    "7-8": lambda event: branch(submitted, event, name="wrapper"),
    "7-9": lambda _: then(submitted("first"), lambda _: submitted("second")),
    "7-10": lambda event: then(sleep(1), echo, lambda _: submitted(event)),
    "7-11": lambda event: returning(submitted(event), lambda answer: answer["status"]),
    "7-12": lambda event: submitted(event, heartbeat=5),
    "7-13": lambda event: submitted(event, heartbeat=10),
    "7-14": lambda event: caught(submitted(event, 3), "timed-out-handled"),
    "8-1": lambda _: each(echo, ["task-1", "task-2"]),
    "8-2": lambda _: each(identity, ["alpha", "beta"]),
    "8-3": lambda _: each(
        lambda pair: identity(pair[1]), [("first", "one"), ("second", "two")], name=lambda pair: pair[0]
    ),
    "8-4": lambda _: each(identity, ["hello", 42, {"k": "v"}]),
    "8-5 9-4": lambda _: each(identity, []),
    "8-6 9-5": lambda _: batch("ok fail ok", tolerate=0),
    "8-7 9-6": lambda _: each(ok_or_fail, ["fail", "ok"]),
    "8-8 9-7": lambda _: batch("ok ok ok ok", "completionReason successCount totalCount", enough=2),
    "8-9 9-8": lambda _: batch("ok fail ok", tolerate=1),
    "8-10 9-9": lambda _: batch("fail fail ok", COUNTS, tolerate=1),
    "8-11 9-11": lambda _: parallel(identity, ["r0", "r1", "r2"], concurrency=2),
    "8-12 9-12": lambda _: each(echo, ["fa", "fb"], flat=True),
    "8-13 9-10": lambda _: batch("fail fail ok ok", COUNTS, tolerate=4 * 25 // 100),
    "8-14": lambda _: each(lambda run: run(), [lambda: echo("b0"), lambda: then_sleep(identity("b1"), 2)]),
    "8-16": lambda _: batch("fail fail fail", tolerate=3),
    "8-17": lambda _: batch("ok fail ok", enough=3),
    "8-18": lambda _: batch("fail fail ok ok", COUNTS, enough=3, tolerate=1),
    "8-19": lambda _: parallel(identity, [1, 2], concurrency=0),
    "8-20": lambda _: batch("ok fail ok", "hasFailure successCount failureCount errorCount", tolerate=1),
    "8-21": lambda _: each(lambda items: each(echo, items), [["i1", "i2"]]),
    "8-22": lambda _: batch("fail ok ok ok", tolerate=4 * 25 // 100),
    "9-1": lambda event: each(greet, event),
    "9-2": lambda event: each(lambda item: identity(2 * item), event),
    "9-3": lambda event: each(lambda pair: identity(sum(pair)), enumerate(event)),
    "9-13": lambda event: each(lambda item: identity(10 * item), event, name=lambda item: f"item-{item}"),
    "9-15": lambda _: each(lambda run: run(), [lambda: echo("r0"), lambda: then(sleep(1), lambda _: echo("r1"))]),
    "9-16": lambda _: batch(" ".join(["x" * 70_000] * 4), "successCount totalCount"),
    "9-17": lambda _: then_sleep(each(lambda item: identity(item.upper()), "ab")),
    "9-18": lambda _: then_sleep(batch("ok fail", tolerate=1)),
    "10-1 10-2 10-4 10-5": greet_once,
}
HANDLERS = {case: handler for cases, handler in _HANDLERS.items() for case in cases.split()}


@workflow(fail_on=Exception)  # as in the service that the suite describes
async def conformance(case, event):
    return await HANDLERS[case](event)


_PLUGINS = {
    "10-1 10-2 10-3 10-6 10-7": [Plugin("CONFPLUGIN")],
    "10-4": [Plugin("CONFPLUGIN-FAULTY", is_faulty=True)],
    "10-5": [Plugin("CONFPLUGIN-A"), Plugin("CONFPLUGIN-B")],
}
OBSERVED = {
    case: workflow(name=f"observed-{case}", observers=plugins, fail_on=Exception)(conformance.function)
    for cases, plugins in _PLUGINS.items()
    for case in cases.split()
}
