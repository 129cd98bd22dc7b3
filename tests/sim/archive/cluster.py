"""What an archiver sees of a cluster: the answers of a node, and a PostgreSQL that has only positions and sizes."""

import contextlib
import json
from types import SimpleNamespace

from msgspec.msgpack import encode

from quorate.kernel.errors import HistoryCollected, Unreachable
from quorate.node.backups.postgresql.formats import Moment, System
from quorate.node.server import exports
from quorate.node.storage import chunks_of
from quorate.postgresql.positions import History, Position, lsn_text
from quorate.protocols.ordering import Entry
from tests.sim.archive.bucket import LINK_BYTES_PER_S, Sized

SYSTEM = System(7_000_000_000_000_000_001, 18)
FIRST_US = 1_767_225_600_000_000
ROUND_TRIP_S = 0.002
WAL_KEEP_BYTES = 256 << 20
# Of the blocks, this share changes all the time, and the others never.
HOT_SHARE = 0.8


class Server:
    """It removes WAL as early as it may, as if it made checkpoints all the time."""

    def __init__(self, loop, plan):
        self.loop, self.plan = loop, plan
        self.history, self.is_serving = History(1), True
        self.holds = {}
        self.base_count = 0
        self._lsn, self._rate, self._since_s = 1 << 32, plan.wal_rate, 0.0
        self._slot_lsn = self._kept_lsn = self._lsn

    @property
    def lsn(self):
        return self._lsn + round((self.loop.now_s - self._since_s) * self._rate)

    def set_rate(self, rate):
        self._lsn, self._rate, self._since_s = self.lsn, rate, self.loop.now_s

    def fail(self):
        """The last WAL has reached no standby."""
        self._rate_before = self._rate
        self.set_rate(0)
        self.is_serving = False
        self.holds.clear()

    def promote(self, confirmed_lsn):
        fork = Position(self.history.timeline, max(confirmed_lsn, self.lsn - (1 << 20)))
        self.history, self.is_serving = History(fork.timeline + 1, (*self.history.forks, fork)), True
        self.set_rate(self._rate or self._rate_before)
        self._lsn = fork.lsn

    def advance_slot(self, lsn):
        self.kept_lsn()
        self._slot_lsn = max(self._slot_lsn, min(lsn, self.lsn))

    def kept_lsn(self):
        """A slot that holds too much is lost. The nodes create theirs again."""
        limit = self.lsn - self.plan.slot_bytes
        if self._slot_lsn < limit:
            self._slot_lsn = self.lsn
        held = [lsn for lsn in self.holds.values() if lsn >= limit]
        self._kept_lsn = max(self._kept_lsn, min(self._slot_lsn, self.lsn - WAL_KEEP_BYTES, *held))
        return self._kept_lsn


class Primary:
    def __init__(self, servers, server):
        self.servers, self.server, self.system = servers, server, SYSTEM
        self._history = server.history

    def require_serving(self):
        self.server.loop.block(ROUND_TRIP_S)
        if not self.server.is_serving or self.server.history.timeline != self.servers.epoch:
            raise Unreachable("the primary is gone")

    def history(self):
        return self._history

    def flushed_lsn(self):
        self.require_serving()
        return self.server.lsn

    def read_spans(self, spans):
        for span in spans:
            self.require_serving()
            assert span.end_lsn <= self.server.lsn
            if span.start_lsn < self.server.kept_lsn():
                raise HistoryCollected(f"PostgreSQL no longer has its WAL at {lsn_text(span.start_lsn)}")
            yield span, Sized(span, span.end_lsn - span.start_lsn)

    @contextlib.contextmanager
    def base_backup(self, is_unwanted):
        yield self._blocks(is_unwanted)

    def _blocks(self, is_unwanted):
        server, plan = self.server, self.server.plan
        server.set_rate(server._rate)
        server._lsn += -server._lsn % plan.segment_bytes  # it switches to the next segment
        yield f"START WAL LOCATION: {lsn_text(server.lsn)} (file) START TIMELINE: {self.servers.epoch}".encode()
        count = plan.base_bytes // plan.block_bytes
        for place in range(count):
            self.require_serving()
            if is_unwanted.is_set():
                raise Unreachable("pg_basebackup was interrupted")
            version = server.loop.now_s // plan.every_s if place >= (1 - HOT_SHARE) * count else 0
            read_at_s = server.loop.now_s + plan.block_bytes / LINK_BYTES_PER_S
            yield Sized((place, version), plan.block_bytes)
            if read_at_s > server.loop.now_s:  # it was not sent, but the next one must be read all the same
                server.loop.block(read_at_s - server.loop.now_s)
        server.base_count += 1


class WalHold:
    def __init__(self, primary):
        self._primary, self._holds = primary, primary.server.holds

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self._holds.pop(self, None)

    def begin(self):
        self._holds[self] = self._primary.flushed_lsn()

    def advance(self, lsn):
        self._primary.require_serving()
        if self in self._holds:
            self._primary.server.kept_lsn()
            self._holds[self] = max(self._holds[self], lsn)


class Cut:
    def __init__(self, primary):
        self._primary = primary

    def begin(self, _hold_s):
        self._lsn = self._primary.flushed_lsn()

    def confirm(self, ends):
        primary = self._primary
        primary.require_serving()
        primary.server.confirmed_lsn = self._lsn
        return Moment(
            system=SYSTEM,
            history=primary.history(),
            lsn=self._lsn,
            name="cut",
            indexes=ends.indexes,
            time_us=ends.time_us,
            commit_us=ends.time_us,
            cluster_id="c1",
            settings={},
        )

    def close(self):
        pass


class Node:
    """A `Relay`. Its one group gets an entry with each cut. `on_restorable` gets each time that the status shows."""

    def __init__(self, loop, rng, server, on_restorable):
        self.env = SimpleNamespace(node=1, clock=loop, rng=rng)
        self.format = 6
        self._loop, self._server, self._on_restorable = loop, server, on_restorable
        self._index, self._marks, self._views = 1, set(), {}

    @property
    def time_us(self):
        return FIRST_US + round(self._loop.now_s * 1e6)

    async def ask(self, _node, words, _timeout_s):
        match [word.decode() for word in words]:
            case ["DESCRIBE"]:
                layout = exports.Layout(1, {}, {}, {}, {})
                return encode(
                    exports.Description("c", "h", self.time_us, layout, {1: ""}, False, SYSTEM.id, self.format)
                )
            case ["WRITER", _, "WHO", *marks]:
                return encode(exports.Writer(exports.Place(1, ""), sorted(self._marks & {*marks}), ""))
            case ["WRITER", _, "MARK", mark, *old]:
                self._marks = self._marks - {*old} | {mark}
            case ["POSTGRESQL", _]:
                if not self._server.is_serving:
                    raise Unreachable("PostgreSQL does not serve")
                return encode(
                    exports.PostgresqlServers(*SYSTEM, self._server.history.timeline, "", False, "", [], "c1")
                )
            case ["INDEXES"]:
                self._index += 1
                return encode(exports.LogIndexes(self.time_us, {"group.1": self._index}))
            case ["OPEN", _, "group.1", *since]:
                return encode(self._open(*map(int, since)))
            case ["READ", handle]:
                return self._views.pop(int(handle), b"")
            case ["DONE", _, *reported]:
                self._note(dict(zip(reported[::2], reported[1::2], strict=True)))
            case ["SPANS", _, spans]:
                # No WAL is lost here. But while the bucket is down, no moments are taken.
                plan = self._server.plan
                for start_us, end_us in json.loads(spans)["gaps"]:
                    is_outage = 660 < (end_us - start_us) / 1e6 < 1.25 * plan.outage_s + 2 * plan.log_every_s
                    assert is_outage, f"the status has a wrong gap: {spans}"
            case other:
                raise AssertionError(other)
        return b"OK"

    def _open(self, since=None):
        pairs = [(b"key", b"%d" % self._index)]
        if since is not None:
            entries = (Entry(index, 1, 1, b"") for index in range(since + 1, self._index + 1))
            pairs = [(entry.index.to_bytes(8), encode((b"", self.time_us, encode(entry)))) for entry in entries]
        handle = self.env.rng.getrandbits(62)
        self._views[handle] = b"".join(chunks_of(None, pairs, 1 << 18))
        if len(self._views) > 16:
            del self._views[next(iter(self._views))]
        return exports.Opened(handle, 1, self.time_us, self._index)

    def _note(self, reported):
        positions = json.loads(reported.get("backup:archived", "{}"))
        if lsn := positions.get(f"wal.{SYSTEM.id}"):
            self._server.advance_slot(lsn)
        for name in ("backup:backup", "backup:backup_log"):
            if time_ms := int(reported.get(name, 0)):
                self._on_restorable(time_ms)
