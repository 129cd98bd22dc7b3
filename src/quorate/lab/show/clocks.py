"""Physical and logical clocks, and failure detectors."""

from collections.abc import Iterator

from quorate.clocks import (
    Exchange,
    HybridClock,
    IntervalClock,
    LamportClock,
    LamportStamp,
    TimeInterval,
    VectorClock,
    VersionVector,
)
from quorate.crdt import LWWRegister
from quorate.kernel import MILLISECOND, Instant, milliseconds, seconds, spacetime
from quorate.lab.show.stage import table
from quorate.protocols.detectors import ExponentialPhi, TimeoutDetector
from quorate.sim import World, make_env

# The node of each event, and the event whose message it receives.
_EVENTS = (("A", None), ("C", None), ("B", 0), ("A", None), ("B", None), ("A", 4), ("C", 4))


def skew() -> Iterator[str]:
    """Read clocks that were set wrongly or run too fast."""
    with World(1) as world:
        clocks = {}
        for name, offset_ms in {"A": 0, "B": 50, "C": -10, "D": 45, "E": -20, "F": 0}.items():
            world.host(name).jump_wall(milliseconds(offset_ms))
            clocks[name] = make_env(world.host(name).boot()).clock
        world.host("F").set_drift(1000)
        rows = []
        for when in ("now", "1,000 s later"):
            times = [clock.wall_ns() for clock in clocks.values()]
            rows.append((when, *(f"{round((time - times[0]) / MILLISECOND):+}" for time in times)))
            world.run_for(seconds(1000))
    yield table("|".join(["ms ahead of A", *clocks]), rows)
    yield "The quartz of F is too fast by one part per million. Real ones err by tens of parts."


def ntp() -> Iterator[str]:
    """Estimate an offset over a symmetric and an asymmetric path."""
    rows = []
    for there, back in ((10, 10), (18, 2)):
        t1, t2, t3, t4 = 100, 150 + there, 152 + there, 102 + there + back
        exchange = Exchange(sent=Instant(t1), server_received_ns=t2, server_sent_ns=t3, received=Instant(t4))
        rows.append((f"{there} + {back}", t1, t2, t3, t4, exchange.offset_ns, exchange.delay_ns))
    yield "offset = ((t2-t1) + (t3-t4)) / 2, round trip = (t4-t1) - (t3-t2). The server is 50 ahead."
    yield table("there + back|t1|t2|t3|t4|offset|round trip", rows)
    yield "The client cannot see the asymmetry, so it may be wrong by half a round trip."


def truetime() -> Iterator[str]:
    """Show how uncertainty, and with it the commit wait, grows between synchronisations."""
    clock, rows = IntervalClock(drift_ppm=200), []
    clock.synchronize(TimeInterval(milliseconds(999), milliseconds(1001)), at=Instant(0))
    for age_s in (0, 10, 30):
        now = clock.now(at=(at := Instant(seconds(age_s))))
        wait = clock.commit_wait(now.latest_ns, at=at)
        rows.append((f"{age_s} s ago", [round(now.earliest_ns / 1e6), round(now.latest_ns / 1e6)], round(wait / 1e6)))
    yield table("synchronised|now(), ms|commit wait, ms", rows)


def lamport() -> Iterator[str]:
    """Stamp seven events."""
    clocks = {name: LamportClock(actor=actor) for actor, name in enumerate("ABC", 1)}
    stamps: list[LamportStamp] = []
    for name, cause in _EVENTS:
        stamps.append(clocks[name].tick() if cause is None else clocks[name].receive(stamps[cause]))
    yield _draw([stamp.counter for stamp in stamps])
    for actor, name in enumerate(clocks, 1):
        yield f"{name}: {[stamp.counter for stamp in stamps if stamp.actor == actor]}"


def vectors() -> Iterator[str]:
    """Stamp the same events with vectors, and compare vectors."""
    clocks = {name: VectorClock(actor=actor) for actor, name in enumerate("ABC", 1)}
    stamps: list[VersionVector] = []
    for name, cause in _EVENTS:
        stamps.append(clocks[name].tick() if cause is None else clocks[name].receive(stamps[cause]))
    yield _draw([[stamp[actor] for actor in (1, 2, 3)] for stamp in stamps])
    for left, right in (([2, 1], [1, 1]), ([1, 2], [2, 1]), ([2, 0, 0], [1, 1, 0]), ([2, 2, 0], [2, 3, 1])):
        yield f"{left} {_vector(*left).compare(_vector(*right)).value} {right}"
    merged = VectorClock(actor=2, known=_vector(0, 1)).receive(_vector(1, 0))
    yield f"B at [0, 1] receives [1, 0]: {[merged[1], merged[2]]}"


def _vector(*counters: int) -> VersionVector:
    return VersionVector({actor: counter for actor, counter in enumerate(counters, 1) if counter})


def _draw(stamps: list[object]) -> str:
    rows = [
        spacetime.Row(name, str(stamp), None if cause is None else _EVENTS[cause][0], cause)
        for (name, cause), stamp in zip(_EVENTS, stamps, strict=True)
    ]
    return spacetime.to_text(rows)


def last_write() -> Iterator[str]:
    """Overwrite a value from a node whose clock is behind."""
    yield "B's clock is 50 ahead. B writes 'draft' at 100; A reads it and writes 'final' at 110."
    draft, rows = HybridClock(actor=2).tick(wall_ns=150), []
    wall, hybrid = HybridClock(actor=1).tick(wall_ns=110), HybridClock(actor=1).receive(draft, wall_ns=110)
    for name, final in (("wall", wall), ("hybrid", hybrid)):
        register = LWWRegister()
        register.set("draft", draft)
        register.set("final", final)
        rows.append((name, *((stamp.wall_ns, stamp.logical) for stamp in (draft, final)), register.value))
    yield table("clock|draft|final|winner", rows)


def heartbeats() -> Iterator[str]:
    """Stop the heartbeats of a node, and ask two detectors."""
    timeout, accrual, rows = TimeoutDetector(timeout=seconds(3)), ExponentialPhi(threshold=8), []
    for beat in range(101):
        for detector in (timeout, accrual):
            detector.heard(Instant(seconds(beat)), beat)
    for silence_ms in (1000, 2900, 3100, 10_000, 20_000):
        at = Instant(seconds(100) + milliseconds(silence_ms))
        verdicts = ["suspect" if detector.is_suspected(at) else "alive" for detector in (timeout, accrual)]
        rows.append((f"{silence_ms / 1000} s", *verdicts, f"{accrual.phi(at):.1f}"))
    yield "A node sends a heartbeat every second, then stops. Is it dead, or collecting garbage?"
    yield table("silence|timeout of 3 s|φ above 8|φ", rows)
