"""The resilience kit: deadlines, retries with a budget, circuit breakers, limits and hedged calls for any program.

It needs no cluster. `Policy` combines the parts in one order; each part holds state, so it may be shared by policies.
"""

from quorate.resilience.attempt import Attempt, EventKind
from quorate.resilience.breaker import Breaker
from quorate.resilience.budget import Budget
from quorate.resilience.common import Clock, Rejected
from quorate.resilience.deadlines import deadline, deadline_from, deadline_headers, remaining
from quorate.resilience.limits import Adaptive, Concurrency, Rate, RateLimit
from quorate.resilience.policy import Event, Policy
from quorate.resilience.single_flight import single_flight

__all__ = [
    "Adaptive",
    "Attempt",
    "Breaker",
    "Budget",
    "Clock",
    "Concurrency",
    "Event",
    "EventKind",
    "Policy",
    "Rate",
    "RateLimit",
    "Rejected",
    "deadline",
    "deadline_from",
    "deadline_headers",
    "remaining",
    "single_flight",
]
