"""The audit log on real processes, through the synchronous client."""

import asyncio
import contextlib

import pytest

import quorate.sync
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.systems.quorate import QuorateSystem

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_records_survive_the_crash_of_the_primary():
    with asyncio.Runner() as runner:
        stack, system = contextlib.AsyncExitStack(), QuorateSystem(design="pbft", settings="audit = true\n")
        try:
            runner.run(start_cluster("audit", stack, system))
            with quorate.sync.connect(f"quorate://{system.door(2)}", timeout=120) as db:
                log = db.audit()
                assert log.append(b"first") == 1
                runner.run(system.stop(1, "crash"))
                assert log.append(b"second") == 2
                assert [(record.author, record.data) for record in log.records()] == [(2, b"first"), (2, b"second")]
                assert log.prove(1) != log.prove(2)
        finally:
            runner.run(stack.aclose())
