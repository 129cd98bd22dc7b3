"""Primary-backup and chains, without leases: the explorer has no common clock."""

from functools import partial

from quorate.lab.explore.ordered import ordered

_register = partial(
    ordered,
    ignore=("_election_deadline", "_election_timeout", "heard_at"),
    without=("pre_vote", "check_quorum", "lease_reads"),
    timers=("election", "review"),
    proposal_count=1,
    quiet=(2, 3),
)

_register("primary-backup", "a primary that may remove its backup, and a witness", states=806)
_register("chain", "a write through a chain of three", states=355, timers=("election",))
_register("craq", "a chain of two, both of which campaign", states=1804, node_count=2, quiet=())
