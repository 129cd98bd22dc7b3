"""What a large backlog of Celery's tasks costs one node and one PostgreSQL, and how long `celery purge` takes."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final

import psutil
import psycopg

import quorate
from benchmarks.celery_transport import CeleryProject, kill
from benchmarks.distance import start_cluster
from benchmarks.tasks import start_postgres
from quorate.kernel import NodeId

# One task in this many is published. The others are copies of its ticket with ids of their own, which is much faster.
_STEP_COUNT: Final = 10_000
_COPY_LATEST: Final = """
    WITH latest AS MATERIALIZED (SELECT *, convert_from(payload, 'UTF8') AS text FROM quorate_tickets WHERE id = (
        SELECT id FROM quorate_tickets ORDER BY number DESC LIMIT 1)),
    copies AS (SELECT place, left(md5(CAST(random() AS text)), 22) AS id, CAST(gen_random_uuid() AS text) AS task_id
        FROM generate_series(1, %s) AS place)
    INSERT INTO quorate_tickets (number, id, line, call, payload, state, error, made_at, due_at)
    SELECT number + place, copies.id, line, call, convert_to(replace(replace(text, latest.id, copies.id),
        (SELECT substring(text FROM '[0-9a-f-]{36}') FROM latest), task_id), 'UTF8'), 'new', '', now(), now()
    FROM latest, copies"""
_RUN_COUNT: Final = 2_000
_NODE: Final = NodeId(1)


def _disk_mb(directory: Path) -> float:
    size_bytes = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            size_bytes += path.stat().st_blocks * 512
    return size_bytes / 1e6


async def measure_backlog(show: Callable[[str], None], *, task_count: int) -> None:
    """Fill a queue, let a worker run some of its tasks, and purge the others."""
    async with contextlib.AsyncExitStack() as stack:
        cluster = await start_cluster("quorate", stack, node_count=1)
        [node] = psutil.Process().children()
        postgres, database = await start_postgres(stack, 1)
        sql = await stack.enter_async_context(
            await psycopg.AsyncConnection.connect(f"postgresql://postgres@{postgres.door(_NODE)}", autocommit=True)
        )
        db = await stack.enter_async_context(quorate.connect(f"quorate://{cluster.door(_NODE)}", timeout=120))
        queue = db.queue("backlog:celery:celery")
        project = CeleryProject(stack, f"quorate://{cluster.door(_NODE)}/backlog", database)
        await project.start_producer()
        show(
            "| after | s | s of the node's processor | waiting | MB of its heap | MB of its disk | MB in PostgreSQL |\n"
            f"|---|{'--:|' * 6}"
        )

        @contextlib.asynccontextmanager
        async def phase(title: str) -> AsyncIterator[None]:
            began_at, began_cpu_s = time.monotonic(), cluster.cpu_s()
            yield
            [[table_bytes]] = await (await sql.execute("SELECT pg_total_relation_size('quorate_tickets')")).fetchall()
            memory = node.memory_info()
            figures = (
                time.monotonic() - began_at,
                cluster.cpu_s() - began_cpu_s,
                (await queue.counts()).ready,
                (memory.rss - memory.shared) / 1e6,
                await asyncio.to_thread(_disk_mb, cluster._directory),
                table_bytes / 1e6,
            )
            show(f"| {title} | {' | '.join(f'{figure:,.0f}' for figure in figures)} |")

        async with phase("the filling"):
            for first in range(0, task_count, _STEP_COUNT):
                count = min(_STEP_COUNT, task_count - first)
                await project.publish("early", 1)
                await sql.execute(_COPY_LATEST, [count - 1])
                while (await queue.counts()).ready < first + count:
                    await project.call("sweep")
                    await asyncio.sleep(0.2)
        async with phase(f"a worker has started, and run {min(_RUN_COUNT, task_count):,} tasks"):
            worker = await project.start_worker()
            await project.starts(min(_RUN_COUNT, task_count))
            worker.terminate()
            await worker.wait()
            await kill(worker)
        async with phase("`celery purge`"):
            await project.purge()
