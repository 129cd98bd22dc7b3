"""Quorum slices: whom each node trusts, the quorums that follow from it, and whether they intersect.

Source      Mazières 2016, sections 3 and 4. The search: Lachowski 2019.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from itertools import combinations
from typing import Final

import msgspec

from quorate.kernel.errors import ConfigError

_DEPTH_MAX: Final = 4
_NODE_COUNT_MAX: Final = 100
_FORM: Final = "a rule must look like '2 of (a b 2 of (c d e))'"

Nodes = frozenset[str]


class Rule(msgspec.Struct, frozen=True):
    """Requires a number of its members, which are nodes or other rules."""

    threshold: int
    members: "tuple[str | Rule, ...]"

    def is_met(self, nodes: AbstractSet[str]) -> bool:
        """Return whether these nodes satisfy the rule."""
        met = [member in nodes if isinstance(member, str) else member.is_met(nodes) for member in self.members]
        return sum(met) >= self.threshold

    @property
    def nodes(self) -> list[str]:
        """All nodes that it names."""
        return [node for member in self.members for node in ([member] if isinstance(member, str) else member.nodes)]


def _parse_rule(text: str) -> Rule:
    unclosed: list[tuple[int, list[str | Rule]]] = [(1, [])]
    for threshold, word in re.findall(r"(\d{1,4})\s+of\s*\(|([()]|[^\s,()]+)", text):
        if threshold:
            if len(unclosed) > _DEPTH_MAX:
                raise ConfigError(f"rules may be nested {_DEPTH_MAX} deep, got {text!r}")
            unclosed.append((int(threshold), []))
        elif word == "(" or len(unclosed) == 1:
            raise ConfigError(f"{_FORM}, got {text!r}")
        elif word == ")":
            count, members = unclosed.pop()
            if not 1 <= count <= len(members):
                raise ConfigError(f"the threshold must be between 1 and {len(members)}, got {count} in {text!r}")
            unclosed[-1][1].append(Rule(count, tuple(members)))
        else:
            unclosed[-1][1].append(word)
    match unclosed:
        case [(_, [Rule() as rule])]:
            return rule
    raise ConfigError(f"{_FORM}, got {text!r}")


class Trust:
    """The rules of all nodes. A slice of a node is the node itself with any nodes that satisfy its rule.

    Raises:
        ConfigError: a rule is malformed, names a node twice, or names a node that has no rule.
    """

    def __init__(self, rules: Mapping[str, str]) -> None:
        if not 1 <= len(rules) <= _NODE_COUNT_MAX:
            raise ConfigError(f"between 1 and {_NODE_COUNT_MAX} nodes must have a rule, got {len(rules)}")
        self.rules: dict[str, Rule] = {}
        for node, text in rules.items():
            try:
                self.rules[node] = _parse_rule(text)
            except ConfigError as cause:
                raise ConfigError(f"the rule of {node} is invalid: {cause}") from None
        self.nodes = frozenset(rules)
        for node, rule in self.rules.items():
            named = rule.nodes
            for other in named:
                if other not in rules:
                    raise ConfigError(f"the rule of {node} names {other}, which has no rule; add one, or remove it")
                if named.count(other) > 1:
                    raise ConfigError(f"the rule of {node} must name each node once, but repeats {other}")

    def quorum_in(self, nodes: Iterable[str], liars: Nodes = frozenset()) -> Nodes:
        """Return the largest subset that has a slice of each of its members, if the liars agree with anything."""
        found = frozenset(nodes)
        while lacking := {node for node in found if not self.rules[node].is_met(found | liars)}:
            found -= lacking
        return found

    def has_quorum(self, node: str, nodes: AbstractSet[str]) -> bool:
        """Return whether these nodes contain a quorum that includes one node."""
        return node in nodes and self.rules[node].is_met(nodes) and node in self.quorum_in(nodes)

    def is_blocking(self, node: str, nodes: AbstractSet[str]) -> bool:
        """Return whether every slice of a node contains one of these other nodes."""
        return bool(nodes) and not self.rules[node].is_met(self.nodes - nodes | {node})


class SearchTooLarge(ConfigError):
    """Quorum intersection is NP-hard in general, and the search has used all its steps."""


class TrustSearch:
    """Searches for weaknesses of a network. All methods share a limit of steps, and raise SearchTooLarge beyond it."""

    def __init__(self, trust: Trust, step_count_max: int = 200_000) -> None:
        self._trust = trust
        self._step_count, self._step_count_max = 0, step_count_max

    def _quorum_in(self, nodes: Nodes, liars: Nodes = frozenset()) -> Nodes:
        self._step_count += 1
        if self._step_count > self._step_count_max:
            raise SearchTooLarge(f"the quorums cannot be checked in {self._step_count_max:,} steps")
        return self._trust.quorum_in(nodes, liars)

    def split(self, liars: Nodes = frozenset()) -> tuple[Nodes, Nodes] | None:
        """Return the honest members of two quorums that share only liars; None if there are no such quorums."""
        honest = self._trust.nodes - liars
        # Nodes that are in the first quorum, and nodes that may be.
        work: list[tuple[Nodes, Nodes]] = [(frozenset(), honest)]
        while work:
            inside, allowed = work.pop()
            allowed = self._quorum_in(allowed, liars)
            if not allowed or not inside <= allowed or not (other := self._quorum_in(honest - inside, liars)):
                continue
            if one := self._quorum_in(inside, liars):
                return one, other
            needed = {name for node in inside for name in self._trust.rules[node].nodes} or allowed
            node = min((allowed & needed) - inside)
            work += [(inside, allowed - {node}), (inside | {node}, allowed)]
        return None

    def _subsets(self) -> Iterator[Nodes]:
        nodes = sorted(self._trust.nodes)
        return (frozenset(some) for count in range(len(nodes)) for some in combinations(nodes, count))

    def fewest_liars(self) -> Nodes:
        """Return a smallest set whose lies can make honest nodes disagree; all nodes if there is none."""
        return next((liars for liars in self._subsets() if self.split(liars)), self._trust.nodes)

    def fewest_crashes(self) -> Nodes:
        """Return a smallest set without which another node has no quorum; all nodes if there is none."""
        nodes = self._trust.nodes
        return next((down for down in self._subsets() if self._quorum_in(nodes - down) != nodes - down), nodes)
