"""Job queues in the state machine. Their commands are in `commands/queues.py`; decision 0019 explains the design.

The design rests on these choices:

- A worker has one lease, because a lease per job would need a renewal per job.
- One request reports outcomes and takes jobs. It names the last answered request, so the queue takes back the jobs of
  lost replies.
- The queue wakes only the workers that it needs. One of them keeps the timer for delayed jobs.
- Each queue has its own clock, which only moves forward, so delays continue after a wall clock is set back.
- A group with a limit parks its jobs in its own index, so no request searches a backlog.
"""
