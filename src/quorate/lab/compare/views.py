"""Predictions for designs with views, in which a request's path depends on the node that receives it."""

from collections.abc import Callable
from random import Random

from quorate.lab.compare.pbs import Prediction
from quorate.lab.compare.spec import OrderedDesign
from quorate.protocols.ordering import Design

_TRIAL_COUNT = 5_000
_Draw = Callable[[], float]


def view_model(design: OrderedDesign, node_count: int, rng: Random, link: _Draw, sync: _Draw) -> Prediction:
    """Predict the latency of requests through a random replica. CRAQ's keys are assumed to be clean."""
    promises = design.promises(node_count)
    count = node_count - promises.witness_count

    def primary_backup(place: int) -> tuple[float, float]:
        detour = link() + link() if place else 0.0
        trips = sorted(link() + sync() + link() for _ in range(count - 1))
        rounds = sorted(link() + link() for _ in range(node_count - 1))
        # Only the primary answers before all replicas have the entry.
        write = max([sync(), *(trips if place else trips[: promises.copy_count - 1])])
        return detour + write, detour + rounds[node_count // 2 - 1]

    def chain(place: int) -> tuple[float, float]:
        # To the head, down to the tail, and back to this node.
        hop_count = (place > 0) + 2 * (count - 1) - place
        write = sum(link() for _ in range(hop_count)) + sum(sync() for _ in range(count))
        return write, link() + link() if place < count - 1 else 0.0

    draw = chain if _is_chain(design) else primary_backup
    writes, reads = zip(*(draw(rng.randrange(count)) for _ in range(_TRIAL_COUNT)), strict=True)
    read_latencies = sorted(reads) if promises.read_delay_count else [0.0]
    return Prediction(consistent_from=[0.0], write_latencies=sorted(writes), read_latencies=read_latencies)


def view_outage(design: OrderedDesign, *, is_leader_gone: bool) -> tuple[float, str]:
    """Return the longest time without writes after a failure, in election timeouts, and why."""
    if is_leader_gone:
        return 3.2, "2T until an election, T and a heartbeat for leases and other failed replicas"
    return (2.2 if _is_chain(design) else 2.0), "2T until a failed replica is removed from the view"


def _is_chain(design: OrderedDesign) -> bool:
    return Design.parse(design.protocol).name != "primary-backup"
