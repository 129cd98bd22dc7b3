"""SplitWatch: the outlines of one node's logs, and their comparison with those of its peers."""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime
from typing import Final, NamedTuple

import msgspec

from quorate.base.env import Env
from quorate.kernel import SECOND, Codec, Message, NodeId, marks
from quorate.node.replication import Kind, Links
from quorate.node.server.splits.outline import Outline, sample_of
from quorate.node.server.splits.outline_file import LogKey, OutlineWriter, read_outlines
from quorate.node.store import Caller, NodeInfo, ReplyError
from quorate.protocols.ordering import Entry
from quorate.protocols.raft import AppendEntries, Raft, RequestVote

log = logging.getLogger("quorate.healing")

_GROUP_TERM_COUNT_MAX: Final = 128
_RANGE_TERM_COUNT_MAX: Final = 32
_URGENT_COMMIT_COUNT: Final = 16
"""After a peer is lost, this many commits are stored at once: a second history would begin where that peer stopped."""
_SHOWN_COUNT_MAX: Final = 6
_REFUSAL: Final = (
    "this node has stopped serving, because the cluster has two committed histories. It keeps its data, which may be "
    "the only copy of acknowledged writes; see QuorateHistorySplit in the runbook"
)


class _Report(msgspec.Struct, array_like=True):
    outlines: dict[LogKey, Outline]
    # Whether it is the first on its link, and so replaces all earlier ones.
    is_first: bool


_REPORTS: Final[Codec[_Report]] = Codec(_Report)


class _Log(NamedTuple):
    """This node's replica of a group or range."""

    name: str
    raft: Raft
    outline: Outline

    def sampled(self, indexes: Iterable[int]) -> Outline:
        """Return the outline with further samples, as far as the log still has these committed entries."""
        held = self.raft.log
        last = min(held.last_index, self.outline.end[1])
        more = {index: sample_of(held.slice(index, index)[0]) for index in indexes if held.base_index < index <= last}
        return msgspec.structs.replace(self.outline, samples=more | self.outline.samples)


class _Peer(NamedTuple):
    """What one directory of a peer has reported."""

    directory: int
    outlines: dict[LogKey, Outline]
    # The description of each log that differs.
    splits: dict[LogKey, str]


class SplitWatch:
    """See the package. Create it before the parts, so that its frame is the first on each link.

    Args:
        members: Returns the other nodes of the cluster.
    """

    def __init__(self, env: Env, links: Links, members: Callable[[], Collection[NodeId]]) -> None:
        # Why this node serves no requests; empty if it does.
        self.refusal = ""
        self._env = env
        self._links = links
        self._members = members
        self._logs: dict[LogKey, _Log] = {}
        self._stored = read_outlines(env.disk, links.directory)
        self._writer = OutlineWriter(env, links.directory)
        # The end of each log when it was added, or a peer was last lost.
        self._parted: dict[LogKey, int] = {}
        self._peers: dict[NodeId, _Peer] = {}
        # The logs that have grown since the last look.
        self._grown: dict[LogKey, None] = {}
        self._urgent_count = _URGENT_COMMIT_COUNT
        links.on_frame(Kind.OUTLINES, self._on_report)
        links.on_found(self._on_found)
        links.on_lost(self._on_lost)

    # -- this node's logs --------

    def add(self, key: LogKey, name: str, raft: Raft) -> None:
        """Follow a log. Its stored outline counts only if the log agrees: another version may have run meanwhile."""
        outline, snapshot = self._stored.pop(key, Outline()), raft.snapshot
        term, index = outline.end
        is_in_log = index <= snapshot.index or raft.log.has(index, term)
        if not is_in_log or outline.excludes(snapshot.epoch, snapshot.index):
            outline = Outline()
        outline.reach(snapshot.epoch, snapshot.index)
        self._logs[key] = _Log(name, raft, outline)
        self._parted[key] = outline.end[1]
        self._announce(key)

    def remove(self, key: LogKey) -> None:
        """Cease to follow a log. It may be added again, with a snapshot."""
        if key in self._logs:
            self._stored[key] = self._logs.pop(key).outline
            del self._parted[key]

    def note(self, key: LogKey, entries: Sequence[Entry]) -> None:
        """Take committed entries, before anything is sent that depends on them."""
        if key not in self._logs:
            return
        outline = self._logs[key].outline
        if entries[-1].index <= outline.end[1]:
            return
        outline.time_s = self._env.clock.wall_ns() // SECOND
        self._grown[key] = None
        if outline.extend(entries, self._parted[key]):
            self._announce(key)
        if self._urgent_count:
            self._urgent_count -= 1
            self._save(is_urgent=True)

    def admits(self, key: LogKey, message: Message) -> bool:
        """Return False for a message that would undo a committed entry. Losing a message is always safe."""
        if key not in self._logs:
            return True
        _name, raft, outline = self._logs[key]
        if type(message) is AppendEntries and message.prev_index < outline.end[1] and message.term >= raft.term:
            return not any(outline.excludes(entry.epoch, entry.index) for entry in message.entries)
        if type(message) is RequestVote:
            # If the candidate and this node both lack an entry that a peer has committed, a vote could begin a split.
            newest = max((message.last_term, message.last_index), (raft.log.last_term, raft.log.last_index))
            linked = [peer for node, peer in self._peers.items() if self._links.is_up(node)]
            return all(peer.outlines[key].end <= newest for peer in linked if key in peer.outlines)
        return True

    def look(self) -> None:
        """Store and compare what has changed. Call it regularly, after the parts have started."""
        self._stored.clear()
        for node in self._peers.keys() - self._members():
            del self._peers[node]
        grown = [key for key in self._grown if key in self._logs]
        self._grown.clear()
        for node in self._peers:
            self._compare(node, grown)
            if grown and node in self._links.estranged:
                self._send(node, grown)
        self._settle()
        if not self._links.estranged:
            for group, range_id in grown:
                count_max = _RANGE_TERM_COUNT_MAX if range_id else _GROUP_TERM_COUNT_MAX
                self._logs[group, range_id].outline.shorten(count_max)
        if grown:
            self._save(is_urgent=False)
        self._writer.look()

    async def close(self) -> None:
        """Wait for the files. The node has stopped."""
        await self._writer.close()

    def _save(self, *, is_urgent: bool) -> None:
        if self._members():
            outlines = self._stored | {key: one.outline for key, one in self._logs.items()}
            self._writer.write(outlines, is_urgent=is_urgent)

    # -- peers --------

    def _on_found(self, node: NodeId) -> None:
        directory = self._links.peer_directories().get(node, 0)
        if node not in self._peers or self._peers[node].directory != directory or not self._peers[node].splits:
            self._peers[node] = _Peer(directory, {}, {})
            self._settle()
        self._send(node, self._logs, is_first=True)

    def _on_lost(self, _node: NodeId) -> None:
        self._urgent_count = _URGENT_COMMIT_COUNT
        self._parted = {key: one.outline.end[1] for key, one in self._logs.items()}

    def _announce(self, key: LogKey) -> None:
        for node in self._links.peer_directories():
            self._send(node, [key])
            self._compare(node, [key])

    def _send(self, to: NodeId, keys: Iterable[LogKey], *, is_first: bool = False) -> None:
        """Send outlines with samples at the ends of both logs. After a split, add those that show it to the peer."""
        outlines = {}
        for key in keys:
            own, theirs = self._logs[key], self._peers[to].outlines.get(key, Outline())
            indexes = [own.outline.end[1], theirs.end[1]]
            if key in self._peers[to].splits:
                indexes += theirs.samples
            outlines[key] = own.sampled(indexes)
        self._links.send(to, Kind.OUTLINES, _REPORTS.encode(_Report(outlines, is_first)))

    def _on_report(self, sender: NodeId, payload: bytes) -> None:
        report, peer = _REPORTS.decode(payload), self._peers.get(sender)
        if peer is None:
            return
        if report.is_first:
            peer.outlines.clear()
            peer.splits.clear()
        peer.outlines.update(report.outlines)
        self._compare(sender, report.outlines)
        self._settle()

    def _compare(self, node: NodeId, keys: Iterable[LogKey]) -> None:
        peer = self._peers[node]
        for key in keys:
            own, theirs = self._logs.get(key), peer.outlines.get(key)
            if own is None or theirs is None:
                continue
            index = own.sampled(theirs.samples.keys() - own.outline.samples.keys()).first_difference(theirs)
            if index is None:
                continue
            is_new = key not in peer.splits
            peer.splits[key] = (
                f"{own.name} has two committed histories, which differ at entry {index}: "
                f"node {self._env.node} has {_extent(own.outline, index)}; node {node} has {_extent(theirs, index)}"
            )
            if is_new:
                marks.hit("splits: two committed histories were found")
                log.critical("%s. Was a machine reset to a snapshot? Both sides keep their data", peer.splits[key])
                self._send(node, [key])
                self._settle()

    def _settle(self) -> None:
        """Keep the peers of other histories away, and serve only with a majority for this one."""
        links = self._links
        links.estranged = {node for node, peer in self._peers.items() if peer.splits}
        agreeing = [self._env.node, *filter(links.is_up, self._peers)]
        split = [self._logs[key] for peer in self._peers.values() for key in peer.splits if key in self._logs]
        self.refusal = "" if all(one.raft.quorum.has(agreeing) for one in split) else _REFUSAL

    def refuses(self, caller: Caller) -> bool:
        """If this node has stopped serving, tell a caller so and return True."""
        if not self.refusal:
            return False
        caller.complete(ReplyError("UNREACHABLE", f"nothing was done: {self.refusal}"))
        caller.flush()
        return True

    def describe(self, info: NodeInfo) -> None:
        """Add the splits to a status."""
        texts = [text for peer in self._peers.values() for text in peer.splits.values()]
        info.counters["history_is_split"] = int(bool(texts))
        info.repairs += texts[:_SHOWN_COUNT_MAX]
        if self.refusal:
            info.ailments.append(self.refusal)
            info.leader = info.leader_address = None
            info.why_no_leader = "the cluster has two committed histories"


def _extent(outline: Outline, index: int) -> str:
    term, last = outline.end
    text = f"{max(0, last - index + 1):,} entries from there, up to {last} in term {term}"
    if outline.time_s:
        text += f" ({datetime.fromtimestamp(outline.time_s, UTC):%Y-%m-%d %H:%M:%S} UTC)"
    return text
