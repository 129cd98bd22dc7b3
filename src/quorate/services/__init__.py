"""Application services on top of the store. `Client` offers all of them.

Every service owns its work through a tenure (`client/locks.py`), so a process that lost the work cannot write.
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.base.common.instances import Instance, check_label
    from quorate.base.payloads import decode_for_display
    from quorate.services import backlog, objects, wide_rows, workflows
    from quorate.services.actors.actor import Actor, CallCycle
    from quorate.services.barriers import Barrier as Barrier
    from quorate.services.cache import Cached
    from quorate.services.cells import Cells, CustomerTransaction
    from quorate.services.client import Client
    from quorate.services.config import Config
    from quorate.services.fencing import FencedObject, FencingMiddleware, fence_sql
    from quorate.services.flags import FlagRule, Flags
    from quorate.services.idempotency import IdempotencyMiddleware
    from quorate.services.isolation import refuse_in_workflow, running_loop
    from quorate.services.key_copies import Copy as Copy
    from quorate.services.key_copies import KeyCopies as KeyCopies
    from quorate.services.once import InDoubt, KeyReused
    from quorate.services.queues.handlers import check_handler, payload_type, result_type
    from quorate.services.queues.job import Job
    from quorate.services.queues.lookup import (
        NOT_RETURNED,
        Counts,
        JobFailed,
        JobInfo,
        JobPage,
        stored_job,
        stored_jobs,
    )
    from quorate.services.queues.queue import FailedJob, Limit, Queue
    from quorate.services.queues.schedules import Plan
    from quorate.services.queues.seats import Seat as Seat
    from quorate.services.queues.seats import hold_seats as hold_seats
    from quorate.services.queues.seats import rest_s_after as rest_s_after
    from quorate.services.queues.worker import Drop, Worker, running_job
    from quorate.services.rates import ClusterRate
    from quorate.services.read_write_locks import WRITER_MARK as WRITER_MARK
    from quorate.services.registry.catalog import Catalog
    from quorate.services.registry.health import health_check
    from quorate.services.registry.registration import Registration
    from quorate.services.registry.release import Release
    from quorate.services.registry.service import Service
    from quorate.services.registry.traffic import ReleaseState
    from quorate.services.rpc import RemoteError
    from quorate.services.running import OUTAGES, RETRY_S, is_final, run_function
    from quorate.services.running import HandlerThreads as HandlerThreads
    from quorate.services.sigterm import leaving_on_sigterm
    from quorate.services.stopping import stop_on_sigterm
    from quorate.services.streams.consumer import Consumer
    from quorate.services.streams.events import Event, GroupCounts, StoredEvent
    from quorate.services.streams.stream import Stream
    from quorate.services.tickets.relay import TicketRelay as TicketRelay
    from quorate.services.tickets.restores import Rebinding as Rebinding
    from quorate.services.tickets.visits import TicketVisit as TicketVisit
    from quorate.services.values import Span, decode, encode, to_seconds
    from quorate.services.workflows import (
        AnyWorkflow,
        Failed,
        Paused,
        Run,
        Startable,
        StepCancelled,
        Undo,
        Workflow,
        WorkflowWorker,
        step,
        workflow,
    )
    from quorate.services.workflows import RetryAfter as RetryAfter
    from quorate.services.workflows.index import count_runs, run_counts_key
    from quorate.services.workflows.listing import workflow_counts, workflow_page
    from quorate.services.workflows.versions import workflow_versions as workflow_versions

__all__ = [
    "NOT_RETURNED",
    "OUTAGES",
    "RETRY_S",
    "Actor",
    "AnyWorkflow",
    "Cached",
    "CallCycle",
    "Catalog",
    "Cells",
    "Client",
    "ClusterRate",
    "Config",
    "Consumer",
    "Counts",
    "CustomerTransaction",
    "Drop",
    "Event",
    "Failed",
    "FailedJob",
    "FencedObject",
    "FencingMiddleware",
    "FlagRule",
    "Flags",
    "GroupCounts",
    "IdempotencyMiddleware",
    "InDoubt",
    "Instance",
    "Job",
    "JobFailed",
    "JobInfo",
    "JobPage",
    "KeyReused",
    "Limit",
    "Paused",
    "Plan",
    "Queue",
    "Registration",
    "Release",
    "ReleaseState",
    "RemoteError",
    "Run",
    "Service",
    "Span",
    "Startable",
    "StepCancelled",
    "StoredEvent",
    "Stream",
    "Undo",
    "Worker",
    "Workflow",
    "WorkflowWorker",
    "backlog",
    "check_handler",
    "check_label",
    "count_runs",
    "decode",
    "decode_for_display",
    "encode",
    "fence_sql",
    "health_check",
    "is_final",
    "leaving_on_sigterm",
    "objects",
    "payload_type",
    "refuse_in_workflow",
    "result_type",
    "run_counts_key",
    "run_function",
    "running_job",
    "running_loop",
    "step",
    "stop_on_sigterm",
    "stored_job",
    "stored_jobs",
    "to_seconds",
    "wide_rows",
    "workflow",
    "workflow_counts",
    "workflow_page",
    "workflows",
]
