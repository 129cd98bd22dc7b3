"""All random choices of a run. A seed generates them; a recorded list replays them."""

import random
from collections.abc import Callable, Mapping
from random import Random

from quorate.kernel import Seeds


class Stream:
    """A random stream for one purpose. All draws are made from uniform floats, so a list of floats can replay them.

    Uniform draws and integer arithmetic only: logarithms differ between platforms.
    """

    __slots__ = ("draw", "name")

    def __init__(self, name: str, draw: Callable[[], float]) -> None:
        self.name = name
        # Returns a float in [0, 1).
        self.draw = draw

    def below(self, count: int) -> int:
        """Return an integer in [0, count)."""
        return int(self.draw() * count)

    def between(self, low: int, high: int) -> int:
        """Return an integer in [low, high], both included."""
        return low + int(self.draw() * (high - low + 1))

    def chance(self, share: float) -> bool:
        """Return True with this probability; draws nothing for 0."""
        return share > 0 and self.draw() < share


class WorldRandom(random.Random):
    """A generator of the simulator. A patched run replaces the draws of all other generators that it finds."""


class Choices:
    """The source of every decision of network, disk and faults.

    Args:
        seed: generates the values that are not replayed.
        replay: stream name → values drawn in an earlier run, oldest first. Later values are generated.
        is_calm: after the end of the list, return calm values instead: the longest jitter, and no event that depends
            on a probability.
        record: keep every value in `drawn`. Costs memory: about 32 bytes a draw.
    """

    def __init__(
        self, seed: int, *, replay: Mapping[str, list[float]] | None = None, record: bool = False, is_calm: bool = False
    ) -> None:
        self.seed = seed
        self.drawn: dict[str, list[float]] = {}
        self._seeds = Seeds(seed)
        self._replay = replay or {}
        self._is_recording = record
        self._is_calm = is_calm
        self._streams: dict[str, Stream] = {}

    def stream(self, *name: object) -> Stream:
        """Return the stream for a purpose. The same name always gives the same stream, in its current state."""
        text = "/".join(map(str, name))
        stream = self._streams.get(text)
        if stream is None:
            stream = self._streams[text] = Stream(text, self._source(text))
        return stream

    def random(self, *name: object) -> Random:
        """Return a new generator for a program's own use. It depends only on the seed and is not recorded."""
        generator = self._seeds.stream(*name)
        generator.__class__ = WorldRandom
        return generator

    def _source(self, name: str) -> Callable[[], float]:
        draw = _calm if self._is_calm else self._seeds.stream(name).random
        old = self._replay.get(name)
        if old:
            draw = _replayed(old, draw)
        if self._is_recording:
            draw = _recorded(self.drawn.setdefault(name, []), draw)
        return draw


def _calm() -> float:
    """Return the largest draw: no event with a probability below 1 happens, and all durations are the longest."""
    return 1.0 - 2.0**-53


def _replayed(values: list[float], beyond: Callable[[], float]) -> Callable[[], float]:
    rest = iter(values)

    def draw() -> float:
        value = next(rest, None)
        return beyond() if value is None else value

    return draw


def _recorded(values: list[float], inner: Callable[[], float]) -> Callable[[], float]:
    def draw() -> float:
        value = inner()
        values.append(value)
        return value

    return draw
