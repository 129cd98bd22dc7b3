"""What each mode of primary-backup loses when the primary is cut off and replaced."""

from collections.abc import Iterator
from functools import partial

from quorate.kernel import NodeId, milliseconds, seconds
from quorate.lab.compare import RunPlan, deploy, parse_design
from quorate.sim import World

_WRITE_COUNT = 24
_CUT_AT = 6


def failover() -> Iterator[str]:
    """Run the same writes and the same failures in all three modes."""
    yield "A primary, a backup and a witness. A client writes a new key to the primary every 40 ms."
    yield "At |, the primary is cut off. The backup takes over; later the old primary returns and all keys are read."
    for is_crash in (True, False):
        yield "\nThe primary loses power 40 ms later:" if is_crash else "\nThe primary runs until it steps down:"
        for mode in ("sync", "semi-sync", "async"):
            with World(1) as world:
                yield f"{mode:<10} {_run(world, mode, is_crash=is_crash)}"
    yield "\n# acknowledged and kept    x acknowledged and lost    . the client got an error"


def _run(world: World, mode: str, *, is_crash: bool) -> str:
    cluster = deploy(RunPlan(design=parse_design(f"primary-backup:mode={mode}"), node_count=3), world)
    cluster.prepare()
    primary, *others = (host.number for host in cluster.cluster.hosts.values())
    signs, waits_ns = ["."] * _WRITE_COUNT, []

    def on_write(number: int, began: int, _reply: object, error: Exception | None) -> None:
        if error is None:
            signs[number] = "x"
            waits_ns.append(world.now - began)

    def on_read(number: int, value: int | None, _error: Exception | None) -> None:
        if value is not None and signs[number] == "x":
            signs[number] = "#"

    for number in range(_WRITE_COUNT):
        for other in others if number == _CUT_AT else ():
            world.partitions.cut(primary, other)
            world.partitions.cut(other, primary)
        cluster.write(1, str(number), 1, seconds(1), partial(on_write, number, world.now))
        world.run_for(milliseconds(40))
        if is_crash and number == _CUT_AT:
            cluster.cluster.hosts[NodeId(1)].power_cut()
    world.run_for(seconds(1))
    world.partitions.heal()
    if is_crash:
        cluster.restart(1)
    for number in range(_WRITE_COUNT):
        cluster.read(1, str(number), seconds(1), partial(on_read, number))
    world.run_for(seconds(1))
    signs.insert(_CUT_AT, "|")
    return f"{''.join(signs)}  lost: {signs.count('x'):<3} slowest acknowledgement: {max(waits_ns) / 1e6:.1f} ms"
