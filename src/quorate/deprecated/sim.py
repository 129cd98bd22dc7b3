"""Old functions and methods of the simulator. It can be installed alone, so this file imports nothing else."""

from collections.abc import Sequence
from typing import Any, Final

from quorate.kernel import spacetime
from quorate.kernel.deprecation import warn_deprecated
from quorate.sim import Sight, SimLoop
from quorate.sim.listeners import connect
from quorate.sim.simulated_trial import Shrunk, run_trial
from quorate.sim.sockets import SimSocket

_LABEL_BYTES: Final = 120


def sight(at: int, text: str, host: str, source: str | None = None, sent_at: int = 0) -> Sight:
    """Return the event that the old arguments of `Sight` describe."""
    warn_deprecated("Sight(at, text, host, source, sent_at)", "Sight(at, host, content, kind, source, sent_at)")
    return Sight(at, host, text, "event", source, sent_at)


def text(self: Sight) -> str:
    """Return the description of an event, or the beginning of a packet as one printable line."""
    if isinstance(self.content, str):
        return self.content
    label = self.content[:_LABEL_BYTES].decode("latin-1").replace("\r\n", " ")
    return "".join(letter if " " <= letter <= "~" else "·" for letter in label) or "FIN"


def diagram(sights: Sequence[Sight], *, missing_count: int = 0) -> str:
    """Return a space-time diagram of events as text."""
    rows = [spacetime.Row(one.host, text(one), one.source, None, one.kind, f"{one.at / 1e9:.6f}") for one in sights]
    missing = f"… {missing_count} earlier moments are not shown\n" if missing_count else ""
    return missing + spacetime.to_text(rows)


async def connect_socket(self: SimLoop, name: Any, port: int) -> SimSocket:
    """Return a connected socket; raise OSError if the attempt is refused, unreachable or timed out."""
    return await connect(self, "127.0.0.1" if name is None else name, port)


def draw_count_before(self: Shrunk) -> int:
    """Return the number of random draws in the run before shrinking. This repeats that run."""
    return sum(map(len, run_trial(self._program, *self.original, record=True).draws.values()))


def draw_count(self: Shrunk) -> int:
    """Return the number of random draws that shrinking has left."""
    return draw_count_before(self) if self.recipe.draws is None else sum(self.recipe.draws.values())


def fault_count_before(self: Shrunk) -> int:
    """Return the number of faults in the run before shrinking. This repeats that run."""
    return len(run_trial(self._program, *self.original).faults)
