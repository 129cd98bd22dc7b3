"""`quorate prove`: runs a user's function with a simulated cluster, once for every fault at every point of its code.

source      loads the user's file and makes it report its awaits
trial       one run: processes, points and faults
outside     carries requests to stand-ins and to the store, and records what they change
kinds       for each service: how its code is called, and what must hold
search      chooses the schedules; card prints the result

Plain functions have no awaits. Their statements and calls are their points:

points        finds them; statements says what each may touch; stand_ins adds those in memory; escapes refuses the rest
stage         a simulated node with the fixtures of the test; forks gives each run a copy of it
interleaving  one run of requests and their tasks; orders chooses the next one
requests      `race` and `crash`; outcomes compares runs; cures explains a race
threaded      gives the same points to the plain handlers and steps of a trial

Source: Alvaro and others, "Lineage-driven Fault Injection", 2015 (faults are derived from runs that succeeded).
"""

from quorate.lab.prove.card import Card
from quorate.lab.prove.requests import crash, race
from quorate.lab.prove.search import prove
from quorate.lab.prove.source import Scenario

__all__ = ["Card", "Scenario", "crash", "prove", "race"]
