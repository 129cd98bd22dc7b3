"""The jobs that a checkpoint puts and cancels together with its events."""

from typing import Final

from quorate.client import Transaction
from quorate.services.telemetry import traceparent, tracestate
from quorate.services.workflows.definitions import Child
from quorate.services.workflows.history import Event, RunInfo
from quorate.services.workflows.interpreter import Interpreter
from quorate.services.workflows.records import (
    Deliver,
    Records,
    Start,
    child_address,
    heartbeat_timer_of,
    key_of,
    timer_of,
)

# Delays between attempts are longer by up to this share, so that runs that failed together do not retry together.
_JITTER_SHARE: Final = 0.25


def put_jobs(records: Records, interpreter: Interpreter, info: RunInfo, tx: Transaction, event: Event) -> None:
    """Start or cancel the timers or the child of an event, or store the reply to an update."""
    address = info.address
    operation, key = interpreter.pending.get(event.path), key_of(address, event.path)
    if operation and event.heartbeat_s:
        records.expect_heartbeat(tx, info, event, event.heartbeat_s)
    elif event.kind == "signal" and interpreter.operations[event.path]._heartbeat_s:
        records.queue_of(info).cancel_in(tx, heartbeat_timer_of(address, event.path))
    if event.kind == "update":
        if event.type not in {"signalled", "started"}:
            records.reply(tx, address, event.key, event)
    elif isinstance(operation, Child):
        child = child_address(address, event)
        started = RunInfo(
            child,
            operation.keep_s,
            parent=(address, event.path),
            traceparent=traceparent(),
            tracestate=tracestate(),
            timeout_s=operation.timeout_s,
            version=operation.version,
            attributes=operation.attributes,
            group=operation.group,
        )
        message = Start(started, event.data) if event.type == "started" else Deliver(child, Event("cancelled"))
        records.send(tx, info, message, turn=child.token)  # the cancellation must not overtake the start
    elif operation and event.delay_s is not None:
        delay_s = event.delay_s
        if event.type == "delayed":
            delay_s *= 1 + _JITTER_SHARE * records.db.executor.rng.random()
        else:
            interpreter.timers[event.path] = event, records.now() + delay_s
        records.send(tx, info, Deliver(address, timer_of(event)), delay_s=delay_s, key=key)
    elif event.type == "abandoned" or (event.kind in {"signal", "condition"} and event.type != "started"):
        records.queue_of(info).cancel_in(tx, key)
