"""A transport for Kombu, so that unchanged Celery code commits with its rows; see docs/decisions/0060-celery.md.

transport, channel, inbox     what Kombu calls
broker, bindings              names in the cluster, and the requests that need no state
broadcasts, replies           events and control messages; the results of `rpc://`
publishing, own_tickets       whether a message becomes a ticket or a job
waits                         the error for a result that cannot arrive
health                        whether the broker works, and the length of a queue
contents, headers             what a message contains
consumer, feeds, pacing       prefetching, and when to make a step. With the next two lines, they run in the simulator
deliveries, endings           a message that a consumer holds, and what changes with its acknowledgement
screening, revocations        whether a task that was taken runs now
survivors                     the tasks that outlive a restart of Celery's consumer
unknown_tasks                 the report of a task that no worker knows
start_requests, renewer       between the processes of a worker: start records, and leases during a long call
bridge                        between Celery's threads and the event loop of the consumer
worker                        in a worker's main process: the bootstep, and how each task has ended
executions, tasks, receipts   where a task runs: what it publishes, at most once, and exactly once
results, chord_counts         the result backend `quorate://`
chords                        the error for a chord whose count has not survived a restore
crashes, excuses              how often a task runs again after its process has died, or PostgreSQL has failed it
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.celery.health import check_broker, queue_length
    from quorate.celery.publishing import commit_with, publish_now
    from quorate.celery.transport import Transport, use_sqlalchemy

__all__ = ["Transport", "check_broker", "commit_with", "publish_now", "queue_length", "use_sqlalchemy"]
