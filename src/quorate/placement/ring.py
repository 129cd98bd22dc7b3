"""Hash ring with virtual nodes.

Every node has several tokens on a ring of hashes, and owns the range between each token and the previous one. A node
that is added or removed changes only the ranges at its own tokens. Further owners of a key are the next different nodes
clockwise, in other zones first, then in other racks.

Source: Karger et al. 1997; virtual nodes and preference lists: Dynamo (2007), sections 4.2 and 4.3.
"""

from bisect import bisect_right
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Literal, Self, TypeAlias

from quorate.kernel import BadContent, Envelope, Key, errors, hash_key
from quorate.placement.nodes import Node, NodeLike, NodeName, checked_nodes
from quorate.placement.placement import CellTable
from quorate.placement.slots import RangedPlacement
from quorate.placement.tokens import TOKEN_MAX, allocated_tokens, random_tokens

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

Allocation: TypeAlias = Literal["allocated", "random"]
VIRTUAL_NODES_MAX = 4096


class Ring(RangedPlacement):
    """A hash ring.

    Example:
        >>> ring = Ring(["a", "b", "c"], virtual_nodes=16)
        >>> ring.owners("cart:7", 2)
        ('b', 'c')
        >>> larger, plan = ring.with_nodes(added=["d"])
        >>> plan.proof().is_minimal, {move.target for move in plan.moves}
        (True, {'d'})
    """

    kind = "ring"
    _envelope = Envelope(kind, 1, tuple[tuple[Node, ...], int, Allocation, list[tuple[int, ...]]])
    _noun = "ring"

    def __init__(
        self,
        nodes: Iterable[NodeLike],
        *,
        virtual_nodes: int = 16,
        allocation: Allocation = "allocated",
        tokens: Mapping[NodeName, tuple[int, ...]] | None = None,
    ) -> None:
        """Create a ring.

        Args:
            nodes: the nodes; their numbers of tokens are proportional to their weights.
            virtual_nodes: tokens of a node with weight 1. More tokens balance random allocation better, but make each
                node share data with more others.
            allocation: "allocated" takes a new node's ranges from nodes that own too much; "random" derives tokens from
                the name.
            tokens: existing tokens of some nodes, kept unchanged; the other nodes get theirs in order of name.
        """
        super().__init__(checked_nodes(nodes))
        if not 1 <= virtual_nodes <= VIRTUAL_NODES_MAX:
            raise errors.UsageError(f"virtual_nodes must be from 1 to {VIRTUAL_NODES_MAX}, got {virtual_nodes}")
        if allocation not in ("allocated", "random"):
            raise errors.UsageError(f"allocation must be 'allocated' or 'random', got {allocation!r}")
        self.virtual_nodes = virtual_nodes
        self.allocation: Allocation = allocation
        self.tokens = self._fill_tokens(dict(tokens or {}))
        places = {name: place for place, name in enumerate(self.names)}
        ring = sorted((token, places[name]) for name, owned in self.tokens.items() for token in owned)
        # The range after the last token belongs to the first token.
        self._runs = CellTable([0, *(token + 1 for token, _ in ring)])
        self._set_ranges([*(place for _, place in ring), ring[0][1]])
        self._starts = self._runs.starts

    def _range_of_hash(self, key_hash: int) -> int:
        return bisect_right(self._starts, key_hash) - 1

    def owner(self, key: Key) -> NodeName:
        """Return the owner of the key's range."""
        # Inlined: a single lookup takes only a few hundred nanoseconds.
        return self._range_names[bisect_right(self._starts, hash_key(key)) - 1]

    def cell_starts(self) -> list[int]:
        """Return the first hash of each range."""
        return self._starts

    def _changed(self, remaining: tuple[Node, ...], joining: tuple[Node, ...], leaving: tuple[Node, ...]) -> Self:
        del leaving
        return type(self)(
            [*remaining, *joining],
            virtual_nodes=self.virtual_nodes,
            allocation=self.allocation,
            # The remaining nodes keep their tokens.
            tokens={node.name: self.tokens[node.name] for node in remaining},
        )

    def _parts(self) -> Any:
        return self.nodes, self.virtual_nodes, self.allocation, [self.tokens[name] for name in self.names]

    @classmethod
    def _built(cls, parts: Any) -> Self:
        nodes, virtual_nodes, allocation, tokens = parts
        if len(nodes) != len(tokens) or not all(tokens):
            raise BadContent("a ring needs tokens for each node")
        named = {node.name: owned for node, owned in zip(nodes, tokens, strict=True)}
        return cls(nodes, virtual_nodes=virtual_nodes, allocation=allocation, tokens=named)

    def _places_of_hashes(self, hashes: "NDArray[np.uint64]") -> "NDArray[np.int32]":
        import numpy as np

        return np.array(self._range_places, dtype=np.int32)[self._runs.find_many(hashes)]

    def _fill_tokens(self, tokens: dict[NodeName, tuple[int, ...]]) -> dict[NodeName, tuple[int, ...]]:
        """Return tokens for every node: the given ones, and new ones for the others."""
        taken = {token: name for name in self.names for token in tokens.get(name, ())}
        if len(taken) != sum(len(owned) for owned in tokens.values()):
            raise errors.UsageError("tokens must be unique and belong to existing nodes")
        if any(not 0 <= token <= TOKEN_MAX for token in taken):
            raise errors.UsageError(f"tokens must be from 0 to {TOKEN_MAX}")
        weights = {node.name: node.weight for node in self.nodes if tokens.get(node.name)}
        held: dict[NodeName, tuple[int, ...]] = {name: tuple(sorted(tokens[name])) for name in weights}
        for node in self.nodes:
            if node.name in held:
                continue
            if self.allocation == "random":
                mine = random_tokens(node, self.virtual_nodes, taken)
            else:
                mine = allocated_tokens(node, self.virtual_nodes, held, weights)
            taken.update(dict.fromkeys(mine, node.name))
            held[node.name], weights[node.name] = mine, node.weight
        return held
