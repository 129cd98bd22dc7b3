"""Writes a run of an explored system as a transcript in the form of `tests/golden`: a choice, a line, its effects.

    explore raft-forgets-votes nodes=3 campaigns=1 proposals=0 quiet=2 losses=0 duplications=0 crashes=1
    ----
    ok

    fire 1 election
    ----
    1  follower→candidate  term 0→1
       send 2 RequestVote(…)

Commands of machines: `fire N TIMER`, `deliver A→B`, `lose A→B`, `repeat A→B` (with `#K`: the K-th message there),
`call N #K`, `persist N`, `crash N [kept=K]`, `restart N`; of other systems: `take #K`, the K-th of the choices.
`loop` marks the beginning of a part that repeats forever, `again` its end. Lines that begin with # are comments.
"""

import difflib
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
from rich.console import Console

from quorate.base.runtime import read_text
from quorate.check import explore as x
from quorate.kernel import Machine, errors, spacetime
from quorate.lab.explore.catalogue import filled, make_explorable
from quorate.lab.explore.options import WORDS, Explorable, ExploreOptions
from quorate.lab.explore.simulated import simulate_example

_COUNTS: Final = {word: field for word, field in WORDS.items() if field.endswith("_count")}
_FLAGS: Final = {word: field for word, field in WORDS.items() if field.startswith("is_")}


def write_transcript(options: ExploreOptions, example: x.Example[Any], *, comment: str) -> str:
    """Return a run as a transcript.

    Args:
        options: the completed options of the search that found it.
        example: the run.
        comment: a one-line description.

    Complexity: O(choices) steps.
    """
    system = make_explorable(options).system
    states = x.replay(system, example)
    blocks = [f"# {comment}\n{_header(options)} start={example.start}"]
    for place, (state, choice) in enumerate(zip(states, example.choices, strict=False)):
        if place == example.loop:
            blocks.append("loop")
        blocks.append(_command(system, state, choice))
    if example.loop is not None:
        blocks.append("again")
    return render_transcript("\n\n".join(f"{block}\n----" for block in blocks))


def _header(options: ExploreOptions) -> str:
    words = [f"{word}={getattr(options, field)}" for word, field in _COUNTS.items() if word != "liars"]
    words += [f"liars={options.liar_count} lies={options.lies}"] if options.liar_count else []
    words += [f"quiet={','.join(str(node) for node in options.quiet)}"] if options.quiet else []
    words += [f"bug={options.bug}"] if options.bug else []
    words += [word for word, field in _FLAGS.items() if getattr(options, field)]
    return " ".join(["explore", options.name, *words])


def _command(system: x.System[Any, Any], state: Any, choice: Any) -> str:
    if not isinstance(choice, x.Choice):
        return f"take #{list(system.choices(state)).index(choice) + 1}"
    match choice.kind:
        case "deliver" | "lose" | "repeat":
            place = _letters(state, choice.node, choice.sender).index(choice.message) + 1
            return f"{choice.kind} {choice.sender}→{choice.node}{f' #{place}' if place > 1 else ''}"
        case "fire":
            return f"fire {choice.node} {choice.timer}"
        case "call":
            return f"call {choice.node} #{choice.number + 1}"
        case "crash":
            return f"crash {choice.node}{f' kept={choice.number}' if choice.number else ''}"
        case _:
            return f"{choice.kind} {choice.node}"


def _letters(state: x.ClusterState, receiver: object, sender: object) -> list[Any]:
    """Return the distinct messages of one link, in the order of the network."""
    found: list[Any] = []
    for to, by, _, message in state.network:
        if (to, by) == (receiver, sender) and message not in found:
            found.append(message)
    return found


def _parse_header(words: list[str]) -> tuple[ExploreOptions, int]:
    """Return the completed options of the first line, and the number of the initial state."""
    start = 0
    fields: dict[str, Any] = {"name": words[0] if words else ""}
    for word in words[1:]:
        name, is_given, value = word.partition("=")
        try:
            if name in _COUNTS and is_given:
                fields[_COUNTS[name]] = int(value)
            elif name == "quiet":
                fields["quiet"] = tuple(int(node) for node in value.split(","))
            elif name in ("bug", "lies"):
                fields[name] = value
            elif name == "start":
                start = int(value)
            elif name in _FLAGS and not is_given:
                fields[_FLAGS[name]] = True
            else:
                raise errors.UsageError(f"{word!r} is not valid in the first line of a transcript")
        except ValueError as cause:
            raise errors.UsageError(f"{word!r}: {value!r} is not an integer") from cause
    fields.setdefault("quiet", ())
    return filled(ExploreOptions(**fields)), start


class _Reading:
    """Executes the commands of one transcript, which begins with the given one."""

    def __init__(self, command: str) -> None:
        if command.split(maxsplit=1)[0] != "explore":
            raise errors.UsageError(f"a transcript must begin with `explore NAME`, not with {command!r}")
        options, self.start = _parse_header(command.split()[1:])
        self.made = make_explorable(options)
        starts = self.made.system.initial()
        if not 0 <= self.start < len(starts):
            raise errors.UsageError(f"start={self.start}: there are {len(starts)} initial states, counted from 0")
        self.state: Any = starts[self.start]
        self.choices: list[Any] = []
        self.loop: int | None = None
        self.loop_key: object = None
        # An impossible choice ends the run: the choices after it have no meaning.
        self.is_over = False
        self.broken: dict[str, None] = {}

    def run(self, command: str) -> list[str]:
        if self.is_over:
            return ["not reached"]
        if command in {"loop", "again"}:
            return self._loop(command)
        system = self.made.system
        for choice in system.choices(self.state):
            if _command(system, self.state, choice) == command:
                return self._take(choice)
        self.is_over = True
        return ["not possible here"]

    def _loop(self, word: str) -> list[str]:
        key = self.made.system.key(self.state)
        if word == "loop":
            self.loop, self.loop_key = len(self.choices), key
            return ["from here forever"]
        return ["the same state" if key == self.loop_key else "another state"]

    def _take(self, choice: Any) -> list[str]:
        system, before = self.made.system, self.state
        self.state = system.take(before, choice)
        self.choices.append(choice)
        if isinstance(choice, x.Choice):
            return _changes(system, before, self.state, choice) + self.judge()
        return [f"{system.describe(choice)}: {self.state}", *self.judge()]

    def judge(self) -> list[str]:
        lines = []
        for claim in self.made.properties:
            if claim.kind == "always" and claim.name not in self.broken and not claim.holds(self.state):
                self.broken[claim.name] = None
                lines.append(f"BROKEN: {claim.name}")
        return lines

    def example(self) -> x.Example[Any]:
        return x.Example(self.start, tuple(self.choices), self.loop)


def _changes(system: Any, before: x.ClusterState, after: x.ClusterState, choice: x.Choice) -> list[str]:
    """Return the effects of a choice on its node and on the network."""
    place = system.scope.nodes.index(choice.node)
    old, new = before.nodes[place], after.nodes[place]
    parts = []
    for name in ("role_name", "term", "leader"):
        was, now = _field(old.machine, name), _field(new.machine, name)
        if was != now:
            parts.append(f"{was}→{now}" if name == "role_name" else f"{name} {was}→{now}")
    lines = [f"{choice.node}  {'  '.join(parts)}".rstrip()]
    stable, unstable = (
        new.records[len(old.records) :],
        new.writes[max(0, len(old.writes) - (choice.kind == "persist")) :],
    )
    lines += [f"   stable {record!r}" for record in stable]
    if choice.kind not in {"crash", "restart"}:
        lines += [f"   persist {'  '.join(repr(record) for record in records)}" for records in unstable]
    were = Counter((to, data) for to, sender, data, _ in before.network if sender == choice.node)
    for to, sender, data, message in after.network:
        if sender == choice.node and were[to, data] > 0:
            were[to, data] -= 1
        elif sender == choice.node:
            lines.append(f"   send {to} {message!r}")
    lines += [f"   timer {timer}" for timer in new.timers if timer not in old.timers]
    lines += [f"   cancel {timer}" for timer in old.timers if timer not in new.timers and timer != choice.timer]
    lines += [f"   output {seen!r}" for seen in new.seen[len(old.seen) :]]
    return lines


def _field(machine: Machine | None, name: str) -> object:
    return "down" if machine is None and name == "role_name" else getattr(machine, name, None)


def _read(text: str) -> tuple[_Reading, list[str]]:
    reading: _Reading | None = None
    blocks = []
    for block in text.strip().split("\n\n"):
        question = block.split("\n----")[0]
        answers: list[str] = []
        for line in question.splitlines():
            if not line.strip() or line.startswith("#"):
                continue
            if reading is None:
                reading = _Reading(line.strip())
                answers += ["ok", *reading.judge()]
            else:
                answers += reading.run(line.strip())
        blocks.append("\n".join([question, "----", *answers]))
    if reading is None:
        raise errors.UsageError("a transcript must begin with `explore NAME`; this one is empty")
    return reading, blocks


def render_transcript(text: str) -> str:
    """Return a transcript with all answers replaced by the current ones.

    Raises:
        UsageError: it does not begin as a transcript, or contains unknown names.
    """
    return "\n\n".join(_read(text)[1]) + "\n"


def draw_commands(header: str, commands: str) -> str:
    """Run commands of a transcript on machines; return a diagram with their outputs, and the violated properties.

    Args:
        header: the first line of a transcript.
        commands: separated by semicolons; each must be possible.
    """
    reading = _Reading(header)
    outputs = []
    for command in commands.split(";"):
        before = reading.state.nodes
        reading.run(command.strip())
        assert not reading.is_over, f"{command!r} is possible"
        nodes = zip(before, reading.state.nodes, strict=True)
        outputs.append("".join(f" ⇒ {seen}" for old, new in nodes for seen in new.seen[len(old.seen) :]))
    rows = x.rows_of(reading.made.system, reading.example())
    rows = [msgspec.structs.replace(row, text=row.text + output) for row, output in zip(rows, outputs, strict=True)]
    return "\n".join([spacetime.to_text(rows), *(f"violated: {name}" for name in reading.broken)])


def replay_transcript(path: Path, console: Console, *, is_simulated: bool = False) -> int:
    """Run a transcript and print where its answers differ from the current ones; return 0 if they are equal, else 1.

    Raises:
        UsageError: the file is not a transcript.
    """
    text = read_text(path)
    reading, blocks = _read(text)
    now = "\n\n".join(blocks) + "\n"
    lines: Sequence[str] = list(
        difflib.unified_diff(text.splitlines(), now.splitlines(), "written", "now", lineterm="")
    )
    for line in lines:
        console.print(line, highlight=False, markup=False, soft_wrap=True)
    if not lines:
        broken = f"; violated properties: {', '.join(reading.broken)}" if reading.broken else ""
        console.print(f"{len(reading.choices)} choices, every answer as written{broken}", highlight=False)
    if is_simulated:
        say_simulated(reading.made, reading.example(), console)
    return 1 if lines else 0


def say_simulated(made: Explorable, example: x.Example[Any], console: Console) -> None:
    """Run an explored run in the simulator and print the result."""
    if not isinstance(made.system, x.Cluster):
        console.print("not simulated: this system has no machines", highlight=False)
        return
    result = simulate_example(made.system, example)
    agrees = "the same state on every node and link" if result.is_same else "ANOTHER STATE than the explorer's"
    broken = [claim.name for claim in made.properties if claim.kind == "always" and not claim.holds(result.state)]
    console.print(
        f"simulated: {len(example.choices)} choices, trace {result.trace_hash & 0xFFFF_FFFF:08x}, {agrees}"
        + (f"; violated there too: {', '.join(broken)}" if broken else ""),
        highlight=False,
    )
