"""`quorate prove`: runs a user's function with a simulated cluster, once for every fault at every point of its code.

source      loads the user's file and makes it report its awaits
trial       one run: processes, points and faults
outside     carries requests to stand-ins and to the store, and records what they change
kinds       for each service: how its code is called, and what must hold
search      chooses the schedules; card prints the result

Source: Alvaro and others, "Lineage-driven Fault Injection", 2015 (faults are derived from runs that succeeded).
"""

from quorate.lab.prove.card import Card
from quorate.lab.prove.search import prove
from quorate.lab.prove.source import Scenario

__all__ = ["Card", "Scenario", "prove"]
