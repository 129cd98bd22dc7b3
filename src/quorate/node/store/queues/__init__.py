"""Job queues in the state machine. Their commands are in `commands/queues.py`.

The design rests on these choices:

- A worker has one lease, because a lease per job would need a renewal per job.
- One request reports outcomes and takes jobs. It names the last answered request, so the queue takes back the jobs of
  lost replies.
- The queue wakes only the workers that it needs. One of them keeps the timer for delayed jobs.
- Each queue has its own clock, which only moves forward, so delays continue after a wall clock is set back.
- A group with a limit parks its jobs in its own index, so no request searches a backlog.

Each job has a key, and the indexes are paged, so backups need no format of their own. Workers that combined sorted sets
and transactions would conflict, and scans would have to skip deleted keys. Fencing tokens belong to workers, so they
need not grow between two deliveries of a job.

A delayed job counts as ready as soon as it is due. But its `priority` and `turn` apply only after a worker has moved it
into the ready jobs, which happens in order of time, 1,000 per request. With tens of thousands of both due and future
jobs, `counts` estimates how many are due.
"""
