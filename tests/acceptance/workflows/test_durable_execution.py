"""The 155 cases of AWS's aws-durable-execution-conformance-tests, on a simulated cluster.

Compared: the final status and result; the number and order of matching log lines; and the history, translated into their events.
Of each event: its place in the order, type, id, parent, name, input, result, error, attempt, delay and timeout.
Our history may continue after the last event that a case lists, as in their runner. Results of branches are not
stored, so they come from a replay of the exported history.

Not compared: `InvocationCompleted` events and the fields in `IGNORED`. Their `wait_for_condition` and
`wait_for_callback` are a few lines in `handlers.py`; the steps and sleeps of the first are reported as one operation.
"""

import asyncio
import contextlib
import json
import random
import re
import string
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml

from quorate.races.cluster import Fleet
from quorate.services import Client
from quorate.services.workflows import AnyWorkflow, Failed, Run
from quorate.services.workflows.history import Event
from quorate.services.workflows.interpreter import Interpreter
from quorate.sim import World
from tests.acceptance.suites import check_results, from_index
from tests.acceptance.workflows.handlers import HANDLERS, OBSERVED, PROBE, broken_child, conformance, echo_child

WHEEL = "aws-durable-execution-conformance-tests==1.0.0"
SHA256 = "59b46cda93c0cbfed6a80f342ab0b93542ad8841196200a15fc716ebaa619c30"
CRASHING = ("1-17", "1-18", "3-12")
IGNORED = {
    *("EventId", "SubType", "EventTimestamp", "ScheduledEndTimestamp", "Truncated"),
    *("CallbackId", "ExecutedVersion", "DurableExecutionArn"),
}
KINDS = {
    "workflow": "Execution",
    "step": "Step",
    "sleep": "Wait",
    "signal": "Callback",
    "child": "ChainedInvoke",
    "branch": "Context",
}
TYPES = {
    "started": "Started",
    "retried": "Started",
    "succeeded": "Succeeded",
    "failed": "Failed",
    "delayed": "Failed",
    "expired": "TimedOut",
}


def load(path: Path) -> dict[str, Any]:
    """Return a case with random values for its variables."""
    case, rng = yaml.load(path.read_bytes(), getattr(yaml, "CSafeLoader", yaml.SafeLoader)), random.Random(path.stem)
    text = json.dumps(case)
    for name, rule in case.get("Variables", {}).items():
        value = re.sub(r"\$\{GEN_STR:(\d+)}", lambda n: "".join(rng.choices(string.ascii_letters, k=int(n[1]))), rule)
        text = text.replace(f"${{{name}}}", value)
    return json.loads(text)


def translate(history: list[Event], result: object, workflow: AnyWorkflow) -> list[dict[str, Any]]:
    """Return our history as their events."""
    with contextlib.closing(Interpreter(workflow, history)) as replay:
        assert replay.defect is None
        assert replay.history == history
    starts = {event.path: event for event in history if event.type == "started"}
    polls = {path for path, event in starts.items() if event.name == "poll"}
    events: list[dict[str, Any]] = []
    for event in history[1:]:
        path, parent = event.path, event.path.rpartition(".")[0]
        if event.type not in TYPES or path in polls:
            continue
        span_s = starts[path].delay_s
        if parent in polls and event.kind == "sleep":
            events[-1]["StepSucceededDetails"]["RetryDetails"]["NextAttemptDelaySeconds"] = span_s
            continue
        value = result if not path else msgspec.json.decode(event.data)
        if event.kind == "branch":
            value = replay.operations[path]._value
        details: dict[str, Any] = {
            "Input" if event.type == "started" else "Result": {
                "Payload": json.dumps(
                    value[0] if event is starts[path] and event.kind == "child" and value else value, default=repr
                )
            },
            "Duration" if event.kind == "sleep" else "Timeout": span_s,
            "HeartbeatTimeout": starts[path].heartbeat_s,
            "FunctionName": event.name,
            "RetryDetails": {"CurrentAttempt": event.attempt},
        }
        if event.type == "delayed":
            details["RetryDetails"]["NextAttemptDelaySeconds"] = round(event.delay_s)
        if event.error:
            details["Error"] = {"Payload": {"ErrorType": event.error.type, "ErrorMessage": event.error.message}}
        if event.type == "expired":
            details["Error"] = {
                "Payload": {"ErrorType": "Callback.Heartbeat" if event.heartbeat_s else "Callback.Timeout"}
            }
        name = KINDS[event.kind] + TYPES[event.type]
        ids = {"Id": parent} if parent in polls else {"Id": path, "ParentId": parent}
        events.append({"EventType": name, "Name": event.name, **ids, f"{name}Details": details})
    return events


def differences(expected: Any, found: Any, place: str, bound: dict[str, Any]) -> Iterator[str]:
    """Compare by their rules: `*` and `{}` match anything, `${/…/}` is a pattern, `${NAME}` is one value throughout."""
    if expected in ("*", {}):
        return
    if isinstance(expected, dict) and isinstance(found, dict):
        for key in sorted(expected.keys() - IGNORED):
            if key in found:
                yield from differences(expected[key], found[key], f"{place}.{key}", bound)
            else:
                yield f"{place}.{key} is missing"
        return
    if pattern := re.fullmatch(r"\$\{/(.+)/}", str(expected)):
        is_equal = re.search(pattern[1], str(found))
    else:
        is_equal = found == (
            bound.setdefault(expected, found) if re.fullmatch(r"\$\{\w+}", str(expected)) else expected
        )
    if not is_equal:
        yield f"{place}: expected {expected!r}, got {found!r}"


async def answer_callbacks(run: Run[Any], actions: list[dict[str, Any]]) -> None:
    """Answer the signals in the order in which the run asks for them, as their runner does."""
    index = 0
    while actions:
        while len(names := [each.name for each in await run.steps() if each.kind == "signal"]) <= index:
            await asyncio.sleep(0.1)
        action = next(action for action in actions if action["CallbackName"] in ("*", names[index]))
        actions.remove(action)
        await asyncio.sleep(action.get("Delay", 0))
        if action["Operation"] == "heartbeat":
            await run.heartbeat(names[index])
            continue
        value = action.get("Payload")
        if action["Operation"] == "failure":
            value = Failed(value["ErrorType"], value["ErrorMessage"])
        await run.signal(names[index], value)
        index += 1


def log_differences(
    name: str, log: list[dict[str, Any]], rules: list[dict[str, Any]], bound: dict[str, Any]
) -> Iterator[str]:
    """Compare the log with rules: `count` lines fit `match`, and they follow all lines that fit a pattern of `after`."""

    def fits(line: dict[str, Any], key: str, wanted: Any) -> bool:
        if key == "message":
            return bool(re.search(wanted.strip("/"), line.get(key, "")))
        return line.get("run") == name and line.get(key) == bound.get(wanted, wanted)

    def places(pattern: dict[str, Any]) -> list[int]:
        return [index for index, line in enumerate(log) if all(fits(line, *each) for each in pattern.items())]

    for rule in rules:
        assert rule.keys() <= {"match", "count", "after"}
        found = places(rule["match"])
        yield from differences(rule["count"], len(found), f"log lines with {rule['match']}", {})
        for pattern in rule.get("after", []):
            if not found or not places(pattern) or places(pattern)[-1] > found[0]:
                yield f"log lines with {rule['match']} do not follow those with {pattern}"


async def judge(db: Client, name: str, case: dict[str, Any]) -> list[str]:
    """Run a case, and return what differs from its expectations."""
    if name not in HANDLERS:
        return ["no handler"]
    run = await db.start(OBSERVED.get(name, conformance), name, case.get("Input"), id=name)
    outcome, result = case.get("ExpectedResult", {}), None
    with contextlib.suppress(Failed, TimeoutError):
        async with asyncio.timeout(60 if outcome else 2):  # some cases only start a long sleep
            await answer_callbacks(run, case.get("CallbackActions", []))
            result = await run
    found = {"ExecutionStatus": (await run.status()).upper(), "Result": result}
    problems = [
        f"{key}: expected {value!r}, got {found[key]!r}" for key, value in outcome.items() if found[key] != value
    ]
    history = msgspec.json.decode(await run.export(), type=list[Event])
    log = PROBE.log.copy()  # the replay for the translation adds lines
    events = iter(translate(history, result, OBSERVED.get(name, conformance)))
    bound: dict[str, Any] = {}
    for expected in case["ExpectedExecutionHistory"]:
        if expected["EventType"] != "InvocationCompleted":
            problems += differences(expected, next(events, None), f"event {expected['EventId']}", bound)
    return [*problems, *log_differences(name, log, case.get("ExpectedLogs", []), bound)]


@pytest.mark.slow
@pytest.mark.real
def test_only_the_known_cases_fail() -> None:
    cases = {path.stem: load(path) for path in sorted(from_index(WHEEL, SHA256).rglob("*.yaml"))}
    assert len(cases) == 155

    async def work(db: Client) -> None:
        db.workflow_worker(conformance, echo_child, broken_child, *OBSERVED.values(), lease=3)

    async def main(db: Client) -> dict[str, list[str]]:
        async def crash_on_request() -> None:
            while True:
                await asyncio.sleep(0.5)
                if PROBE.wants_crash:
                    PROBE.wants_crash = False
                    await fleet.strike("crash", host)

        db.spawn(crash_on_request(), "crashes")
        alone = {name: await judge(db, name, cases.pop(name)) for name in CRASHING}
        others = await asyncio.gather(*(judge(db, name, case) for name, case in cases.items()))
        return alone | dict(zip(cases, others, strict=True))

    with World(1) as world:
        fleet = Fleet(world)
        [host] = fleet.start(work)
        problems = fleet.run(main)
    print("\n".join(f"{name}: {found[0]}" for name, found in problems.items() if found))
    results = {name: not found for name, found in problems.items()}
    check_results(results, Path(__file__).with_name("durable_execution.txt"), passed_count_min=143)
