"""Turns a run of the explorer into the rows of a space-time diagram."""

from collections.abc import Sequence
from typing import Final

from quorate.check.explore.cluster import Cluster
from quorate.check.explore.scope import Choice
from quorate.check.explore.system import C, Example, S, System, replay
from quorate.kernel import spacetime

_KINDS: Final[dict[str, spacetime.Kind]] = {"lose": "lost", "crash": "fault"}


def rows_of(system: System[S, C], example: Example[C]) -> list[spacetime.Row]:
    """Return the rows of a run, for `spacetime.to_text` and `spacetime.to_svg`.

    Complexity: O(choices) replayed steps.
    """
    sources = _sources(system, example) if isinstance(system, Cluster) else [(None, None)] * len(example.choices)
    rows: list[spacetime.Row] = []
    row_of_step: dict[int | None, int] = {}
    for step, (choice, (sent, source)) in enumerate(zip(example.choices, sources, strict=True)):
        if step == example.loop:
            rows.append(spacetime.Row("", "from here forever", kind="note"))
        row_of_step[step] = len(rows)
        text = system.describe(choice) + ("" if sent is None else f" (sent at {sent})")
        kind = _KINDS.get(choice.kind, "event") if isinstance(choice, Choice) else "event"
        rows.append(spacetime.Row(system.lane(choice), text, source, row_of_step.get(sent), kind, str(step)))
    return rows


def _sources(cluster: Cluster, example: Example[C]) -> list[tuple[int | None, str | None]]:
    """Return for each choice where its message was sent: the latest step that added an equal message."""
    states = replay(cluster, example)  # type: ignore[misc]  # a cluster's choices are Choice
    sources: list[tuple[int | None, str | None]] = []
    for place, choice in enumerate(example.choices):
        assert isinstance(choice, Choice), "a cluster's choices are Choice"
        source: tuple[int | None, str | None] = (None, None)
        if choice.message is not None:
            wanted = (choice.node, choice.sender, choice.message)
            for earlier in range(place, 0, -1):
                if _count(states[earlier].network, wanted) > _count(states[earlier - 1].network, wanted):
                    source = (earlier - 1, f"node {choice.sender}")
                    break
            else:
                source = (None, f"node {choice.sender}")
        sources.append(source)
    return sources


def _count(network: Sequence[tuple[object, object, bytes, object]], wanted: tuple[object, object, object]) -> int:
    return sum(1 for receiver, sender, _, message in network if (receiver, sender, message) == wanted)
