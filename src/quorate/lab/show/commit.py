"""Runs of the commit protocols, as commands of the explorer."""

from collections.abc import Iterator

from quorate.lab.explore import draw_commands

_VOTES = "call 1 #1; deliver 1→2; deliver 1→3; deliver 2→1; deliver 3→1"
_ROUND_TRIP = "deliver 2→3; deliver 3→2"
_TIMEOUT = "fire 2 timeout"


def _run(system: str, *commands: str) -> Iterator[str]:
    yield "Node 1 coordinates; nodes 2 and 3 vote yes and keep their locks until they know the outcome."
    yield draw_commands(f"explore {system} nodes=3 campaigns=3 crashes=1 losses=9", ";".join((_VOTES, *commands)))


def two_phase() -> Iterator[str]:
    """Crash the coordinator before its decision leaves."""
    blocked = ("crash 1; lose 1→2; lose 1→3", _TIMEOUT, _ROUND_TRIP, _TIMEOUT)
    yield from _run("two-phase", *blocked, "restart 1; deliver 2→1; deliver 1→2")
    yield "Only the coordinator's disk had the outcome, so the participants had to wait for it."


def replicated() -> Iterator[str]:
    """Crash the coordinator after its proposal has reached one participant."""
    crash = "deliver 1→3; crash 1; lose 1→2"
    yield from _run("two-phase-replicated", crash, _TIMEOUT, _ROUND_TRIP, _TIMEOUT, *[_ROUND_TRIP] * 3, "deliver 2→3")
    yield "Node 2 proposed abort, found the coordinator's proposal at node 3, and completed it with Paxos."


def three_phase() -> Iterator[str]:
    """Crash the coordinator in the middle of the pre-commit."""
    crash = "deliver 1→2; crash 1; lose 1→3"
    yield from _run("three-phase", crash, *[_TIMEOUT, _ROUND_TRIP] * 2, _TIMEOUT, "deliver 2→3")
    yield "Node 2 took over, moved node 3 to its own phase, and decided."


def three_phase_split() -> Iterator[str]:
    """Cut off one participant in the middle of the pre-commit."""
    majority = "lose 1→2; deliver 1→3; deliver 3→1; fire 1 timeout; deliver 1→3"
    yield from _run("three-phase-split", majority, *[_TIMEOUT, "lose 2→1; lose 2→3"] * 2, _TIMEOUT)
    yield "A partition cut off node 2. Each side took the other for crashed, and decided from its own phase."
