"""Parse and print designs, for example `raft`, `raft:lease` and `leaderless:n=3,r=1,w=1,sloppy`."""

from collections.abc import Callable
from typing import Any, Final, Literal, TypeAlias

import msgspec

from quorate.kernel.errors import UsageError
from quorate.protocols import ordering
from quorate.protocols.leaderless import LEVELS

Repair = Literal["blocking", "background", "none"]
REPAIRS: Final = ("blocking", "background", "none")
RULES: Final = ("lww", "siblings")
MILLISECONDS_MAX: Final = 60_000


class OrderedDesign(msgspec.Struct, frozen=True, kw_only=True, tag="raft", omit_defaults=True):
    """One log orders all writes; every node has all data."""

    # A design of `protocols.ordering`, with its own options.
    protocol: str = "raft"
    # Election timeout T, milliseconds. The heartbeat interval is T / 5.
    election_ms: int = 300
    # Serve reads under the leader's lease instead of after a round of heartbeats.
    lease: bool = False

    def promises(self, node_count: int) -> ordering.Promises:
        """Return what the protocol claims; raise ConfigError if it cannot run on this many nodes."""
        return ordering.Design.parse(self.protocol).promises(range(1, node_count + 1))


class LeaderlessDesign(msgspec.Struct, frozen=True, kw_only=True, tag="leaderless", omit_defaults=True):
    """Any node coordinates requests; a quorum of the key's replicas must answer."""

    n: int = 3
    # A number of replicas or a name in LEVELS. For writes, NONE (or w=0) is fire and forget.
    r: str = "2"
    w: str = "2"
    # Other nodes accept writes for unreachable owners.
    sloppy: bool = False
    repair: Repair = "blocking"
    rule: str = "lww"
    # Store hints for owners that did not answer; compare replicas in the background.
    hints: bool = True
    anti_entropy: bool = True
    # Reads ask all owners at once, as in Dynamo, instead of only as many as needed.
    eager: bool = False

    def copy_count(self, node_count: int) -> int:
        """Return the number of copies of each key in a cluster."""
        return min(self.n, node_count)

    def count_of(self, level: str) -> int:
        """Return how many of a key's owners a level waits for, in one data centre."""
        words = {"NONE": 0, "ANY": 1, "ONE": 1, "LOCAL_ONE": 1, "TWO": 2, "THREE": 3, "ALL": self.n}
        majority = self.n // 2 + 1
        return int(level) if level.isdigit() else words.get(level, majority)

    @property
    def read_quorum(self) -> int:
        """Number of owners that a read waits for."""
        return self.count_of(self.r)

    @property
    def write_quorum(self) -> int:
        """Number of owners that a write waits for."""
        return self.count_of(self.w)

    @property
    def is_overlapping(self) -> bool:
        """Whether every read quorum overlaps every write quorum."""
        return self.read_quorum + self.write_quorum > self.n and not (self.sloppy or self.w == "ANY")


class MultiLeaderDesign(LeaderlessDesign, frozen=True, kw_only=True, tag="multi-leader", omit_defaults=True):
    """Every node has all keys and answers alone, whatever `n` is."""

    r: str = "1"
    w: str = "1"

    def copy_count(self, node_count: int) -> int:
        """Return the number of nodes."""
        return node_count


Design: TypeAlias = OrderedDesign | LeaderlessDesign | MultiLeaderDesign


def parse_design(text: str) -> Design:
    """Return the design that a text describes.

    Args:
        text: a kind, then optionally a colon and comma-separated options: `name=value`, or only `name` for a switch.

    Raises:
        UsageError: unknown kind or option, or invalid value. The message lists the valid ones.

    Example:
        >>> parse_design("leaderless:n=3,r=1,w=1").write_quorum
        1
    """
    kind, _, rest = text.strip().partition(":")
    if kind not in KINDS and kind in ordering.DESIGNS:
        return OrderedDesign(protocol=str(ordering.Design.parse(text.strip())))
    if kind not in KINDS:
        known = " or ".join({**KINDS, **ordering.DESIGNS})
        raise UsageError(f"a design is {known}, with options after a colon, not {text!r}")
    make, options = KINDS[kind]
    given: dict[str, Any] = {}
    for part in [part.strip() for part in rest.split(",") if part.strip()]:
        name, is_given, value = part.partition("=")
        if name not in options:
            raise UsageError(f"{kind}: unknown option {name!r}; valid options are {', '.join(options)}")
        if name in given:
            raise UsageError(f"{kind}: {name} is given twice")
        given[name] = options[name](f"{kind}: {name}", value if is_given else None)
    design = make(**{_FIELDS.get(name, name): value for name, value in given.items()})
    if isinstance(design, LeaderlessDesign):
        _check_quorums(design)
    return design


def design_text(design: Design) -> str:
    """Return the canonical text of a design: the shortest that `parse_design` maps to it.

    Example:
        >>> design_text(parse_design("leaderless:w=2, r=2,n=3"))
        'leaderless:n=3,r=2,w=2'
    """
    if isinstance(design, OrderedDesign):
        parts = ["lease"] if design.lease else []
        parts += [f"election={design.election_ms}"] if design.election_ms != OrderedDesign().election_ms else []
        return design.protocol + (":" + ",".join(parts) if parts else "")
    plain = LeaderlessDesign()
    if isinstance(design, MultiLeaderDesign):
        return "multi-leader" + (f":rule={design.rule}" if design.rule != plain.rule else "")
    parts = [f"n={design.n}", f"r={design.r.lower()}", f"w={design.w.lower()}"]
    parts += ["sloppy"] if design.sloppy else []
    parts += ["eager"] if design.eager else []
    parts += [f"repair={design.repair}"] if design.repair != plain.repair else []
    parts += [f"rule={design.rule}"] if design.rule != plain.rule else []
    parts += [] if design.hints else ["hints=no"]
    parts += [] if design.anti_entropy else ["anti-entropy=no"]
    return "leaderless:" + ",".join(parts)


def check_fits(design: Design, node_count: int) -> None:
    """Raise UsageError or ConfigError if a design needs more nodes than there are."""
    if isinstance(design, OrderedDesign):
        design.promises(node_count)
    if isinstance(design, LeaderlessDesign) and design.n > node_count:
        raise UsageError(
            f"{design_text(design)}: {design.n} copies need {design.n} nodes, but there are only {node_count}"
        )


def _check_quorums(design: LeaderlessDesign) -> None:
    text = design_text(design)
    if not 1 <= design.n <= 9:
        raise UsageError(f"{text}: n must be between 1 and 9")
    if design.r in {"NONE", "ANY"} or not 1 <= design.read_quorum <= design.n:
        raise UsageError(f"{text}: r must be between 1 and n, or one, two, three, quorum, all")
    if design.write_quorum > design.n:
        raise UsageError(
            f"{text}: w must be between 0 (fire and forget) and n, or none, any, one, two, three, quorum, all"
        )


def _switch(name: str, value: str | None) -> bool:
    if value in {None, "yes", "on", "true"}:
        return True
    if value in {"no", "off", "false"}:
        return False
    raise UsageError(f"{name} must be yes or no, got {value!r}")


def _number(low: int, high: int) -> Callable[[str, str | None], int]:
    def read(name: str, value: str | None) -> int:
        if value is None or not value.isdecimal() or not low <= int(value) <= high:
            raise UsageError(f"{name} must be an integer between {low} and {high}, got {value or 'nothing'}")
        return int(value)

    return read


def _level(name: str, value: str | None) -> str:
    if value is not None and value.isdecimal():
        return "NONE" if int(value) == 0 else str(int(value))
    if value is None or value.upper() not in LEVELS:
        raise UsageError(
            f"{name} must be a number of replicas or one of {', '.join(LEVELS).lower()}, got {value or 'nothing'}"
        )
    return value.upper()


def _one_of(*words: str) -> Callable[[str, str | None], str]:
    def read(name: str, value: str | None) -> str:
        if value not in words:
            raise UsageError(f"{name} must be one of {', '.join(words)}, got {value or 'nothing'}")
        return value

    return read


_Options = dict[str, Callable[[str, str | None], Any]]

_RAFT: Final[_Options] = {"election": _number(20, MILLISECONDS_MAX), "lease": _switch}
_LEADERLESS: Final[_Options] = {
    "n": _number(1, 9),
    "r": _level,
    "w": _level,
    "sloppy": _switch,
    "eager": _switch,
    "repair": _one_of(*REPAIRS),
    "rule": _one_of(*RULES),
    "hints": _switch,
    "anti-entropy": _switch,
}
# Options whose field has a different name.
_FIELDS: Final = {"election": "election_ms", "anti-entropy": "anti_entropy"}

KINDS: Final[dict[str, tuple[Callable[..., Design], _Options]]] = {
    "raft": (OrderedDesign, _RAFT),
    "leaderless": (LeaderlessDesign, _LEADERLESS),
    "multi-leader": (MultiLeaderDesign, {"rule": _one_of(*RULES)}),
}
