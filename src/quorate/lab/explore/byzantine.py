"""PBFT and HoneyBadgerBFT in small scopes. A block takes 24 messages in one, and over 200 in the other."""

from quorate.lab.explore.ordered import ordered

ordered(
    "pbft", "PBFT with a primary that hides a block from one node", states=946, timers=("view",), ignore=("signer",),
    lies="silence", node_count=4, proposal_count=1, campaign_count=0, liar_count=1,
)  # fmt: skip
ordered(
    "honeybadger", "HoneyBadgerBFT in only one order of deliveries; --walks uses all orders", states=136,
    timers=("status",), ignore=("signer", "_key", "inputs"), has_one_order=True, node_count=4, proposal_count=1,
    campaign_count=0, liar_count=1,
)  # fmt: skip
