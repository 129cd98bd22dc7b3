"""PartEvents: passes the events of the links, of the log and of the event loop to the parts of a node."""

import logging
from collections.abc import Collection, Mapping
from functools import partial

import msgspec

from quorate.kernel import Codec, GroupId, NodeId
from quorate.node.replication import Kind
from quorate.node.server.part import Part, PartContext

log = logging.getLogger("quorate.node")


class _PieceHead(msgspec.Struct, array_like=True):
    """The first fields of every snapshot frame."""

    kind: str
    group: GroupId


_PIECE_HEADS: Codec[_PieceHead] = Codec(_PieceHead)


class PartEvents:
    """The events of one node. `groups` are those parts that are shared groups."""

    def __init__(self, context: PartContext, parts: Mapping[GroupId, Part], groups: Collection[GroupId]) -> None:
        self._context, self._parts, self._groups = context, parts, groups
        self._links, self._turn, self._tracer = context.links, context.turn, context.tracer

    def connect(self) -> None:
        """Receive all events from now on."""
        links, wal = self._links, self._context.wal
        for stage in (self._end_turn, links.flush, wal.flush, links.flush, self._flush_callers):
            self._turn.add(stage)
        wal.on_stable, links.on_busy = self._on_stable, self._on_busy
        links.on_lost(self._on_lost)
        links.on_found(self._on_found)
        links.on_frame(Kind.MESSAGE, self._on_message)
        if not self._context.config.audit:
            for kind in (Kind.FORWARD, Kind.FORWARD_RESULT, Kind.SNAPSHOT, Kind.SPOOLED, Kind.TRACE, Kind.LISTING):
                links.on_frame(kind, partial(self._on_frame, kind))

    def _end_turn(self) -> None:
        if self._tracer is not None and self._tracer.open:
            self._tracer.end_steps()
        for part in self._parts.values():
            part.end_turn()

    def _flush_callers(self) -> None:
        for part in self._parts.values():
            part.callers.flush()

    def _on_stable(self, ordinal: int) -> None:
        if self._tracer is not None and self._tracer.open:
            self._tracer.end_steps()
        for part in self._parts.values():
            part.stable(ordinal)
        if len(self._parts) > len(self._groups):  # a replica asks for a turn itself, and only if it needs one
            self._turn.ask()

    def _on_message(self, sender: NodeId, payload: bytes) -> None:
        part = self._parts.get(GroupId(int.from_bytes(payload[:4], "big")))
        if part is not None:
            part.receive(sender, payload[4:])
            # A replica asks for a turn itself. The span of a peer's answer ends in a turn too.
            if part.group_id not in self._groups or (self._tracer is not None and self._tracer.open):
                self._turn.ask()

    def _on_frame(self, kind: Kind, sender: NodeId, payload: bytes) -> None:
        is_piece = kind is Kind.SNAPSHOT
        group = _PIECE_HEADS.decode(payload).group if is_piece else GroupId(int.from_bytes(payload[:4], "big"))
        part = self._parts.get(group)
        if part is not None:
            part.on_frame(kind, sender, payload)

    def _on_lost(self, peer: NodeId) -> None:
        if peer not in self._links.refused_by:
            log.info("node %d: lost the link to node %d", self._links.env.node, peer)
        for part in self._parts.values():
            part.peer_lost(peer)

    def _on_busy(self, peer: NodeId) -> None:
        for part in self._parts.values():
            part.peer_busy(peer)

    def _on_found(self, peer: NodeId) -> None:
        if peer not in self._links.refused_by:
            log.info("node %d: connected to node %d", self._links.env.node, peer)
        for part in self._parts.values():
            part.peer_found(peer)
