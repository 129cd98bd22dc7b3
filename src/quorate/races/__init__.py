"""`quorate prove`: runs a user's function with a simulated cluster, once for every fault at every point of its code.

source      loads the user's file and makes it report its awaits
trial       one run: processes, points and faults
outside     carries requests to stand-ins and to the store, and records what they change
kinds       for each service: how its code is called, and what must hold
search      chooses the schedules; card prints the result

Plain functions have no awaits. Their statements and calls are their points:

points        finds them; statements says what each may touch; stand_ins adds those in memory; escapes refuses the rest
stage         a simulated node with the fixtures of the test; forks gives each run a copy of it
              simulated_node loads that node late; shared_sessions gives each request its own state in a session
interleaving  one run of requests and their tasks; orders chooses the next one
bounds        limits the switches of the orders; id_flow says where the order of new ids matters
row_use       the rows of a statement, from the keys of tables (shapes) and the values that rows can have (row_sets)
requests      `race` and `crash`; refusals recognizes a request that has lost and said so
cures         explains a race, with statement_texts; wording tells it; columns and card_page show it
outcomes      what a run leaves, opened by decoding; comparison judges it, and templates finds its ids, tokens and times
real          lets them use a real PostgreSQL and Redis; patching hooks into their drivers
deliveries    the tasks of other queues, which celery_tasks and django_tasks take from their libraries
threaded      gives the same points to the plain handlers and steps of a trial
finder        searches the requests of a whole suite; runner offers that to `manage.py test`

Source: Alvaro and others, "Lineage-driven Fault Injection", 2015 (faults are derived from runs that succeeded).

These faults are tried:

- before each `await`: `crash`; `stop`, which cancels it
- at each write or call of a stand-in: `pause` before it, `crash` after it, `drop` its reply, `refuse` it; in a step,
  `exhaust` up to 20 attempts by losing every reply
- at each statement, call of the client or mail in a plain function: `crash` or `pause` before it; after a commit or
  mail, `crash` or `drop`
- at each commit that has read your keys: `conflict`
- at the end of each `async def`: `crash`, `pause`, `failover` of the leader
- after a handler; before a step: `repeat` the delivery; `fail` permanently

Each fault is tried alone, at the first six visits of each place. Then pairs follow: faults in code that only another
fault reaches, failing steps during a pause, and 20 samples.
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.races.card import Card
    from quorate.races.requests import crash, race
    from quorate.races.search import prove
    from quorate.races.source import Scenario

__all__ = ["Card", "Scenario", "crash", "prove", "race"]
