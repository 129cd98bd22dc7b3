"""Finds the races in an application, and the damage that a crash leaves behind.

`pytest --find-races` searches the requests that a test suite already sends. In a test, `race` runs the functions that
you choose in every order of their statements, and `crash` kills one at each statement. They use the PostgreSQL, Redis
and Celery of the tests, and need no cluster. `prove` runs a handler, workflow or lock block on a simulated cluster,
with a fault at each step. docs/testing has the manual.

finder        `--find-races`; runner offers that to `manage.py test`

`race` and `crash` take plain functions. Their points are the statements and calls at which one can be interrupted:

requests      the two functions; refusals recognizes a request that has lost and said so
points        finds them; statements says what each may touch; stand_ins adds those in memory; escapes refuses the rest
stage         the state with the fixtures of the test, from which each run begins; forks gives each run a copy of it
              simulated_node loads the node late; shared_sessions gives each request its own state in a session
interleaving  one run of requests and their tasks; orders chooses the next one
bounds        limits the switches of the orders; id_flow says where the order of new ids matters
row_use       the rows of a statement, from the keys of tables (shapes) and the values that rows can have (row_sets)
outcomes      what a run leaves, opened by decoding; comparison judges it, and templates finds its ids, tokens and times
cures         explains a race, with statement_texts; wording tells it; columns and card_page show it
real          lets requests use a real PostgreSQL and Redis; patching hooks into their drivers
deliveries    the tasks of other queues, which celery_tasks and django_tasks take from their libraries

`prove` also interrupts an `async def` at its awaits. docs/testing/prove.md lists its faults.

cluster       SimCluster and Fleet: the shipped server on simulated machines
source        loads the user's file and makes it report its awaits
trial         one run: processes, points and faults; threaded adds the points of plain handlers and steps
outside       carries requests to stand-ins and to the store, and records what they change
kinds         for each service: how its code is called, and what must hold
search        chooses the schedules; card prints the result

Source: Alvaro and others, "Lineage-driven Fault Injection", 2015 (faults are derived from runs that succeeded).
"""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.races.card import Card
    from quorate.races.requests import crash, race
    from quorate.races.search import prove
    from quorate.races.source import Scenario

__all__ = ["Card", "Scenario", "crash", "prove", "race"]
