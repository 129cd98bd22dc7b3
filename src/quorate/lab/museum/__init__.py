"""The museum of bugs: known bugs of real systems that can be planted, each of which the campaigns catch."""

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
