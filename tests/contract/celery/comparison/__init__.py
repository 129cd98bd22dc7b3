"""Generated programs of Celery, each of which runs on a real Redis and on Quorate.

programs    what a seed does
runs        one program on one broker, with Celery's own workers
verdicts    the differences that the manual does not name
behaviour   other programs, about the order, the time and the copies of tasks
"""
