"""A group that records the steps of sampled writes. A node without tracing does not use this class.

The log holds no trace context. A TRACE frame travels ahead of a batch, and names it by the origin and token in its
stamp. Nodes without tracing, and those of version 0.1, ignore the frame.
"""

import re
import struct
from collections import defaultdict, deque
from dataclasses import dataclass
from typing import Any, Final

from quorate.base.env import Span, TraceContext, Tracer, error_type
from quorate.kernel import GroupId, NodeId, Output
from quorate.node.replication.frames import Kind
from quorate.node.replication.group import Group
from quorate.node.replication.requests import FORWARD, STAMP, Caller
from quorate.node.storage import WriteAheadLog
from quorate.protocols.ordering import Committed, Entry, Proposed, Replicator

# origin · token, the last fields of both STAMP and FORWARD
_BATCH: Final = struct.Struct(">QQ")
# group · batch · traceparent; the tracestate follows
_FRAME: Final = struct.Struct(">I16s55s")
_WRITE_COUNT_MAX: Final = 256


@dataclass(slots=True, eq=False)
class _Write:
    """A traced write whose batch is not committed on this node yet."""

    batch: bytes
    expires_at: int
    # The parents of the spans "log.sync" and "apply"; None if that span is not needed.
    log_parent: TraceContext | None
    apply_parent: TraceContext | None
    # "forward" or "commit".
    span: Span | None = None


class TracedGroup(Group):
    """Implements `TracedLog`, and the `Log` of its host."""

    def start_tracing(self, tracer: Tracer, machine: Replicator, wal: WriteAheadLog) -> None:
        """Complete the construction."""
        self._tracer, self._machine, self._wal = tracer, machine, wal
        # Unanswered requests, by their number among the accepted writes.
        self._requests: dict[int, Span] = {}
        self._writes: deque[_Write] = deque(maxlen=_WRITE_COUNT_MAX)
        # "replicate" spans by the token of their proposal, until its index is known.
        self._unplaced: deque[tuple[int, NodeId, Span]] = deque(maxlen=_WRITE_COUNT_MAX)
        # Spans that end when a step or a peer reaches a position, in that order.
        self._awaited: defaultdict[str | NodeId, deque[tuple[int, Span]]] = defaultdict(deque)
        tracer.logs.append(self)

    @property
    def accepted_count(self) -> int:
        """The number of writes that this group has accepted."""
        return self._write_lane.accepted_count

    def trace_last(self, span: Span) -> None:
        """Record the steps of the last accepted write below a span."""
        self._requests[self.accepted_count] = span

    # -- the node that has the client --------

    def _submit(self, leader: NodeId, token: int, payload: bytes) -> None:
        waiting, tracer = self._waiting[token], self._tracer
        place = tracer.pick(len(waiting.commands))
        if place is not None or self._requests:
            end = self.accepted_count - len(self._commands) + 1
            numbers = range(end - len(waiting.commands), end)
            if place is not None and numbers[place] not in self._requests:
                age_ns = waiting.proposed_at - (waiting.deadline - self.config.request_timeout)
                name = self._vocabulary.name(waiting.commands[place])
                self._requests[numbers[place]] = tracer.begin_trace(name, age_ns)
            for number, request in self._requests.items():
                if number in numbers:
                    request.attributes |= {"quorate.group": self.group, "quorate.batch.size": len(numbers)}
                    self._begin(request, leader, token)
        super()._submit(leader, token, payload)

    def _begin(self, request: Span, leader: NodeId, token: int) -> None:
        Span(self._tracer, "queue", request.context, age_ns=request.age_ns).end()
        write = self._expect(_BATCH.pack(self._origin, token), None, request.context)
        if self.is_leader:
            self._lead(write, request.context, token)
        else:
            write.span = self._call("forward", request.context, leader, write.batch)

    def _take_back(self, token: int) -> None:
        self._abandon(_BATCH.pack(self._origin, token), "NOTLEADER")
        super()._take_back(token)

    def _end(self, token: int, code: str, text: str) -> None:
        if waiting := self._waiting.get(token):
            self._abandon(_BATCH.pack(self._origin, token), waiting.failure[0] if waiting.failure else code)
        super()._end(token, code, text)

    def _answer(self, callers: list[Caller], replies: list[Any]) -> None:
        if self._requests:
            self.end_spans()
            first = self._write_lane.answered_count + 1
            for number in [number for number in self._requests if number < first + len(replies)]:
                request = self._requests.pop(number)
                if not request.parent_id:  # a port ends the spans that it began
                    request.end(error_type(replies[number - first]))
        super()._answer(callers, replies)

    # -- the leader --------

    def on_forward(self, sender: NodeId, payload: bytes) -> None:
        """Propose a batch that a follower forwarded, or refuse it."""
        batch, token = payload[FORWARD.size - _BATCH.size : FORWARD.size], self._token + 1
        for write in self._writes:
            if write.batch == batch and write.log_parent and self.is_leader:
                self._lead(write, write.log_parent, token)
        super().on_forward(sender, payload)
        if self._token < token:
            self._token = token  # no other proposal may adopt the spans
            self._abandon(batch, "REFUSED")

    def _lead(self, write: _Write, parent: TraceContext, token: int) -> None:
        write.span = Span(self._tracer, "commit", parent)
        context = write.log_parent = write.span.context
        for peer in (*self.configuration.voters, *self.configuration.learners):
            if peer == self.env.node:
                continue
            if self._machine.match_index_of(peer):
                self._unplaced.append((token, peer, self._call("replicate", context, peer, write.batch)))
            else:  # the protocol does not report the progress of this peer
                self._announce(context, peer, write.batch)

    def _call(self, name: str, parent: TraceContext, peer: NodeId, batch: bytes) -> Span:
        span = Span(self._tracer, name, parent, "CLIENT")
        span.attributes["quorate.peer"] = peer
        self._announce(span.context, peer, batch)
        return span

    def _announce(self, context: TraceContext, peer: NodeId, batch: bytes) -> None:
        parent, state = context.to_headers()
        self._links.send(peer, Kind.TRACE, _FRAME.pack(self.group, batch, parent) + state)

    # -- every node --------

    def on_trace(self, payload: bytes) -> None:
        """Handle a TRACE frame."""
        _group, batch, parent = _FRAME.unpack_from(payload)
        if context := TraceContext.parse(parent, payload[_FRAME.size :]):
            self._expect(batch, context, None if _BATCH.unpack(batch)[0] == self._origin else context)

    def _expect(self, batch: bytes, log_parent: TraceContext | None, apply_parent: TraceContext | None) -> _Write:
        self._writes.append(_Write(batch, self.env.clock.now() + self.config.request_timeout, log_parent, apply_parent))
        return self._writes[-1]

    def append(self, group: GroupId, records: list[bytes]) -> int:
        """Queue records for the node's log; return their ordinal."""
        ordinal = self._wal.append(group, records)
        if not self._writes:
            return ordinal
        # Records differ between protocols, but contain the stamps unchanged. One search per origin and not per write,
        # because a node that catches up has large records and expects many writes.
        origins = {re.escape(write.batch[:8]) for write in self._writes if write.log_parent}
        found = {batch for origin in origins for one in records for batch in re.findall(b"(?s)%b.{8}" % origin, one)}
        for write in self._writes:
            if write.log_parent and write.batch in found:
                self._awaited["log"].append((ordinal, Span(self._tracer, "log.sync", write.log_parent)))
                write.log_parent = None
        return ordinal

    def on_output(self, output: Output) -> None:
        """Handle an output of the machine."""
        if self._unplaced and isinstance(output, Proposed):
            while self._unplaced and self._unplaced[0][0] <= output.token <= self._token:
                token, peer, span = self._unplaced.popleft()
                if token == output.token:
                    self._awaited[peer].append((output.first_index, span))
        elif self._writes and isinstance(output, Committed):
            self.end_spans()
            for entry in output.entries:
                self._on_committed(entry)
        Group.on_output(self, output)  # cheaper than super(), and called several times per batch
        if self._awaited:
            self.end_spans()

    def _on_committed(self, entry: Entry) -> None:
        for write in self._remove(entry.payload[STAMP.size - _BATCH.size : STAMP.size]):
            if write.span is not None:
                write.span.attributes |= {"quorate.log.index": entry.index, "quorate.log.epoch": entry.epoch}
                write.span.end()
            if write.apply_parent:
                self._awaited["apply"].append((entry.index, Span(self._tracer, "apply", write.apply_parent)))

    def _abandon(self, batch: bytes, code: str) -> None:
        for write in self._remove(batch):
            if write.span is not None:
                write.span.end(code)

    def _remove(self, batch: bytes) -> list[_Write]:
        found = [write for write in self._writes if write.batch == batch]
        for write in found:
            self._writes.remove(write)
        return found

    def end_spans(self) -> None:
        """End the spans of the steps that are complete. Complexity: O(peers + ended spans)."""
        if not self._awaited:
            return
        applied_index = self.state.applied_index - (self.applying.unfinished is not None)
        steps = {"log": self._wal.stable_ordinal, "apply": applied_index}
        for key, spans in list(self._awaited.items()):
            position = steps[key] if isinstance(key, str) else self._machine.match_index_of(key)
            while spans and (spans[0][0] <= position or not spans[0][1].is_open):
                spans.popleft()[1].end()
            if not spans:
                del self._awaited[key]

    def _tick(self) -> None:
        super()._tick()
        self._tracer.expire()
        self.end_spans()
        while self._writes and self._writes[0].expires_at < self.env.clock.now():
            self._abandon(self._writes[0].batch, "TIMEDOUT")
