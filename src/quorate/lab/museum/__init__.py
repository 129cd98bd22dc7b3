"""The museum of bugs: known bugs of real systems that can be planted, each of which the campaigns catch.

A bug is a subclass with one changed method. It replaces its production class while a run lasts, so production code has
no switch for it. Only a failure of a listed kind counts as caught; `lab/museum/bug.py` describes the kinds.
`make test-all` hunts each bug from a seed that is known to catch it, and that seed must pass without the bug.
`make test-all` also hunts the slow ones.
"""

from quorate.lab.museum import (
    answers,
    byzantine,
    commit,
    deletes,
    derived,
    durability,
    elections,
    leaderless,
    membership,
    multi_leader,
    paxos,
    reads,
    replication,
    scp,
    snapshots,
    state_machines,
    views,
    votes,
)
from quorate.lab.museum.bug import BUGS, Bug, bug_named, planted
from quorate.lab.museum.epochs import WITHOUT_EPOCHS

WINGS = (
    elections,
    replication,
    reads,
    membership,
    durability,
    state_machines,
    answers,
    leaderless,
    deletes,
    derived,
    votes,
    snapshots,
    multi_leader,
    commit,
    views,
    paxos,
    scp,
    byzantine,
)
"""The modules that hold the bugs, in the order of the list."""
