"""Gateway: cuts the requests of clients by range, and coordinates commits. Every node is one, and stores nothing."""

import asyncio
import contextlib
from collections.abc import Mapping

from msgspec.structs import replace

from quorate.base.common.keys import GARBAGE_ROWS
from quorate.kernel import marks
from quorate.kernel.errors import Conflict, DiskFull, HistoryCollected, Refused, TimedOut, TooLarge, Unreachable
from quorate.node.server.ranges.courier import Courier
from quorate.node.server.ranges.directory import Report
from quorate.node.server.ranges.exchange import Follow, Question, QueuedClaim, Written
from quorate.node.server.ranges.host import Shared
from quorate.node.server.ranges.replica import RangeReplica
from quorate.node.server.space import majority_short
from quorate.node.store import ReplyError, cleanups, decisions
from quorate.protocols.transactions import (
    DONE,
    END,
    KEY_BYTES_MAX,
    READ_BYTES_MAX,
    SECOND_US,
    Check,
    Claim,
    Commit,
    Commits,
    Coordinator,
    Description,
    Forget,
    Get,
    Keys,
    Request,
    Require,
    Response,
    Rows,
    Scan,
    Span,
    Vote,
    Votes,
    make_id,
    split_group,
)


class Gateway:
    """Runs requests over any ranges. Only commits raise indefinite errors."""

    def __init__(self, shared: Shared, replicas: Mapping[int, RangeReplica]) -> None:
        self.clock = shared.exchange.clock
        self.counts = {"commits": 0, "aborts": 0, "recoveries": 0}
        self.courier = Courier(shared, replicas)
        self._shared = shared
        self._replicas = replicas
        self._recovering: dict[bytes, None] = {}
        # Transactions that are resolved everywhere, by the start of a range that does not know it yet.
        self._settled: dict[bytes, list[bytes]] = {}
        # Joint commits that are resolved everywhere, by the group that still has their record.
        self._recorded: dict[int, list[Coordinator]] = {}
        # Joint commits that were decided in this turn.
        self._decided: list[Coordinator] = []

    async def run(self, request: Request) -> Response:
        """Run a valid request."""
        match request:
            case Get():
                return await (self._get_bundle if request.is_bundle else self.get)(request)
            case Commit():
                return await self.commit(request)
            case Commits():
                return await self._commit_all(request.commits)
            case Scan():
                return await self.scan(request)
            case Check(keys, since):
                return await self.courier.agree(keys, lambda to: Check(keys.within(to.start, to.end), since))
            case Claim():
                return await self.claim(request)
        directory = self._shared.directory
        if request.with_ranges:
            await self._shared.context.until(lambda: bool(directory.complete()), "some ranges have no reachable node")
        ranges = [report.to_info() for report in directory.reports] if request.with_ranges else []
        indexes = {name: (index.field, index.kind) for name, index in self._shared.keyspace.indexes.items()}
        return Description(self._shared.keyspace.isolation or "serializable", ranges, self.clock.error_us > 0, indexes)

    # -- reads --------

    async def get(self, get: Get) -> Rows:
        """Read sorted keys from one snapshot."""
        keys = Keys(get.keys)
        at = 0 if get.is_latest and not self.clock.error_us else get.at or self._recent(keys, get.staleness_us)
        pages = await self.courier.read(keys, lambda to: Get(keys.within(to.start, to.end).points, at))
        if not at and len(pages) > 1 and not get.is_bundle:
            return await self._get_across(keys, max(page.at for page in pages))
        rows = [row for page in pages for row in page.rows]
        if sum([len(row[2] or b"") for row in rows]) > READ_BYTES_MAX:
            raise TooLarge(f"the values of one read may have at most {READ_BYTES_MAX:,} bytes; read fewer keys at once")
        if self.clock.error_us:  # the gateway of the writer may still be waiting
            await self.outlast(max(row[1] for row in rows))
        return Rows(pages[0].at, rows)

    def read_copy(self, keys: list[bytes]) -> Rows | None:
        """Read sorted keys from the copies on this node, however old they are; None if a key is elsewhere or locked."""
        everything = Keys(keys)
        reports = self._shared.directory.cover(everything) or []
        local = [one for to in reports if (one := self._replicas.get(to.id)) and one.machine.serves(to.epoch)]
        if not local or len(local) < len(reports):
            return None
        at, rows = min([one.state.time for one in local]), []
        for one in local:
            own = everything.within(one.state.start, one.state.end)
            if at <= one.state.floor or one.machine.locked(own, one.state.time) is not None:
                return None
            rows += one.machine.versions.lookup(own.points, at, one.state.floor).rows
        return Rows(at, rows)

    async def _get_bundle(self, get: Get) -> Rows:
        """Give up early, so that one unavailable range does not hold back unrelated reads."""
        try:
            async with asyncio.timeout(self._shared.election_timeout / 1e9):
                return await self.get(get)
        except TimeoutError:
            raise Refused("a range did not answer in time; send each read alone") from None

    async def _get_across(self, keys: Keys, at: int) -> Rows:
        """Read keys of several ranges at a time that includes their acknowledged commits.

        Of two unrelated commits during the read, the later one can have the lower time, and only that one is seen. A
        strictly serializable keyspace therefore checks the snapshot, and after a conflict keeps writers away.
        """
        context, claim = self._shared.context, None
        deadline = self._shared.now() + context.config.request_timeout
        rows = await self.get(Get(keys.points, at))
        while self._shared.keyspace.isolation == "strict-serializable" and await self.run(Check(keys, rows.at)) != DONE:
            if self._shared.now() > deadline:
                raise Conflict("other clients kept changing the keys of this read; nothing was changed")
            claim = claim or Claim(make_id(at, context.env.rng.getrandbits(64)), keys.points)
            await self.claim(claim)
            rows = await self.get(Get(keys.points))
        if claim is not None:
            await self.claim(replace(claim, is_release=True))
        return rows

    def _recent(self, keys: Keys, staleness_us: int) -> int:
        """Return the latest time at which the copies on this node can be read if it is recent enough, or else now."""
        now = self.clock.now()
        if not staleness_us:
            return now
        local = [self._replicas[to.id] for to in self._shared.directory.cover(keys) or () if to.id in self._replicas]
        times = [one.state.time for one in local] + [p.time - 1 for one in local for p in one.state.prepared.values()]
        time = min(times, default=now)
        return time if time > max(0, now - staleness_us) else now

    async def scan(self, scan: Scan) -> Rows:
        """Read one page, from the range of the first key; in reverse, from that of the last key."""
        at = scan.at or self.clock.now()
        key = max(scan.start, _key_before(scan.end)) if scan.is_reverse else scan.start
        pages = await self.courier.read(
            Keys([key]), lambda to: replace(scan, start=max(scan.start, to.start), end=min(scan.end, to.end), at=at)
        )
        await self.outlast(at)  # a page does not show the times of deletions
        return pages[0]

    async def scan_latest(self, start: bytes, end: bytes, limit: int) -> Rows:
        """Read one page at a time that includes all acknowledged commits of its range."""
        if not self._reads_latest:
            return await self.scan(Scan(start, end, 0, limit))
        return (await self.courier.read(Keys([start]), lambda to: Scan(start, min(end, to.end), 0, limit)))[0]

    async def latest_time(self, span: Span) -> int:
        """Return a time that includes all acknowledged commits of a span."""
        pages = await self._touch(span, 0) if self._reads_latest else []
        return max([self.clock.now(), *(page.at for page in pages)])

    async def close_time(self, span: Span) -> int:
        """Like `latest_time`, and give all later commits of the span a higher time."""
        await self._touch(span, time := await self.latest_time(span))
        return time

    @property
    def _reads_latest(self) -> bool:
        """Whether ranges choose the time of a scan. Older formats do not, and with commit wait the clock is enough."""
        return not self.clock.error_us and self._shared.context.links.versions().required >= decisions.FORMAT

    async def _touch(self, span: Span, at: int) -> list[Rows]:
        return await self.courier.read(
            Keys(spans=[span]), lambda to: Scan(max(span[0], to.start), min(span[1], to.end), at, 1)
        )

    async def get_local(self, keys: list[bytes]) -> Rows:
        """Read from the copy on this node, if the keys are in one range that it holds; the result may be stale."""
        reports = self._shared.directory.cover(Keys(keys)) or []
        local = self._replicas.get(reports[0].id) if len(reports) == 1 else None
        if local is None:
            return await self.get(Get(keys, is_latest=True))
        # A commit in progress may be one that this node has acknowledged.
        is_behind = local.copy.entries or local.machine.locked(Keys(keys), local.state.time) is not None
        if is_behind and local.raft.leader is not None and self._shared.exchange.is_up(local.raft.leader):
            with contextlib.suppress(TimeoutError, Unreachable):
                async with asyncio.timeout(self._shared.election_timeout / 1e9):
                    return await self.get(Get(keys, is_latest=True))
        state = local.state
        if not local.host.is_running or not Keys(keys).is_within(state.start, state.end):
            return await self.get(Get(keys, is_latest=True))
        at = state.time if local.machine.locked(Keys(keys), state.time) is None else local.machine.settled_time
        return await self.get(Get(keys, at))

    async def follow(self, follow: Follow) -> Written:
        """Wait for the changes of one range, for at most some election timeouts."""
        (written,) = await self.courier.scatter(Keys([follow.start]), lambda _to: follow)
        if not isinstance(written, Written):
            raise HistoryCollected("the changes after this time are no longer known")
        return written

    # -- transactions --------

    def new_id(self) -> bytes:
        """Return an id for a transaction of this node."""
        return make_id(self.clock.now(), self._shared.context.env.rng.getrandbits(64))

    async def require(self, catalog_version: int) -> int:
        """Make all ranges refuse older catalogs. Return a time that no commit with one of them exceeds."""
        votes: list[Vote] = await self.courier.scatter(Keys(spans=[(b"", END)]), lambda _to: Require(catalog_version))
        time = max(vote.time for vote in votes)
        self.clock.observe(time)
        return time

    async def claim(self, claim: Claim, *, is_queued: bool = False) -> Vote:
        """Take or release advisory locks. Only a queued claim waits for their owners, and it must be released."""
        keys = Keys(claim.keys)
        is_queued = is_queued and self._shared.context.links.versions().required >= decisions.FORMAT

        def question(to: Report) -> Question:
            part = replace(claim, keys=keys.within(to.start, to.end).points)
            return QueuedClaim(part) if is_queued else part

        return await self.courier.agree(keys, question)

    async def commit(self, commit: Commit, *, is_cleanup: bool = False) -> Vote:
        """Return the outcome of a transaction after one round of consensus. It may be repeated on any node."""
        keys = commit.keys
        self._check_space(commit, keys, is_cleanup=is_cleanup)
        coordinator = Coordinator(commit.id, keys, commit)
        try:
            needs_resolve = await self.courier.round(coordinator)
        except Unreachable:
            raise TimedOut("a range did not vote in time; the transaction may have committed") from None
        outcome = coordinator.outcome
        assert outcome is not None, "the first round decides"
        self.counts["commits" if outcome.time else "aborts"] += 1
        self.clock.observe(outcome.time)
        if needs_resolve and not self._shared.context.env.buggify("ranges: the gateway does not resolve"):
            self._shared.spawn(self._resolve(coordinator))
        await self.outlast(outcome.time, is_commit=True)
        return outcome

    async def prepare(self, commit: Commit, group: int, *, is_cleanup: bool = False) -> tuple[Vote, Coordinator | None]:
        """Prepare a part of a joint commit. If the vote has a time, call `finish` or `finish_in_doubt` next."""
        coordinator = Coordinator(commit.id, commit.keys, commit, group=group)
        self._check_space(commit, coordinator.keys, is_cleanup=is_cleanup)
        try:
            await self.courier.round(coordinator)
        except Unreachable:
            self.finish(coordinator, 0)
            raise
        vote = coordinator.outcome
        assert vote is not None, "the first round ends with a vote"
        if not coordinator.is_undecided:
            self.finish(coordinator, 0)
        return vote, coordinator if coordinator.is_undecided else None

    def finish(self, coordinator: Coordinator, time: int) -> None:
        """Commit a part of a joint commit at a time, or abort it if that is 0."""
        coordinator.conclude(time)
        self.counts["commits" if time else "aborts"] += 1
        self.clock.observe(time)
        if not self._shared.context.env.buggify("ranges: the gateway does not resolve"):
            if not self._decided:
                self._shared.spawn(self._resolve_decided())
            self._decided.append(coordinator)

    async def _resolve_decided(self) -> None:
        decided, self._decided = self._decided, []
        await self._resolve_all(decided)

    def finish_in_doubt(self, coordinator: Coordinator) -> None:
        """Finish a part of a joint commit whose decision was sent, but not answered."""
        self._shared.spawn(self._resolve(coordinator))

    async def _ask_for_outcome(self, coordinator: Coordinator) -> None:
        args = [decisions.OUTCOME, self._shared.name.encode(), coordinator.id]
        reply = await self._shared.context.ask_group(coordinator.group, args, None)
        if isinstance(reply, ReplyError):
            raise Unreachable(reply.text)
        marks.hit(f"ranges: asked the group, which had {'committed' if reply[0] else 'not decided'}")
        self.clock.observe(reply[1])
        coordinator.conclude(reply[0])

    def release(self, claim: Claim) -> None:
        """Release advisory locks in the background."""

        async def release() -> None:
            with contextlib.suppress(Unreachable):  # their lease ends them
                await self.claim(replace(claim, is_release=True))

        self._shared.spawn(release())

    async def _commit_all(self, commits: list[Commit]) -> Votes:
        """Like `commit`, with one request per range and round for all transactions, and without retries."""
        marks.hit("ranges: bundled commits")
        coordinators = [Coordinator(commit.id, commit.keys, commit) for commit in commits]
        for commit, coordinator in zip(commits, coordinators, strict=True):
            self._check_space(commit, coordinator.keys)
        if unresolved := await self.courier.round_for_all(coordinators):
            self._shared.spawn(self._resolve_all(unresolved))
        times = [one.outcome.time for one in coordinators if one.outcome]
        self.counts["aborts"] += times.count(0)
        self.counts["commits"] += len(times) - times.count(0)
        self.clock.observe(time := max(times, default=0))
        await self.outlast(time, is_commit=True)
        return Votes([one.outcome for one in coordinators])

    async def _resolve_all(self, coordinators: list[Coordinator]) -> None:
        for coordinator in await self.courier.round_for_all(coordinators):
            self._after_resolve(coordinator)
        for coordinator in coordinators:
            if not coordinator.is_resolved:
                self._shared.spawn(self._resolve(coordinator))

    async def outlast(self, time: int, *, is_commit: bool = False) -> None:
        """Wait until a time has certainly passed, so that any later snapshot includes it (Spanner's commit wait)."""
        while self.clock.error_us and (early_us := time + 1 - self.clock.earliest()) > 0:
            if early_us * 1_000 > self._shared.context.config.request_timeout:
                why = f"a commit time is {early_us / SECOND_US:,.1f} s ahead, so a clock has exceeded clock_error_ms"
                raise TimedOut(f"{why}; the transaction has committed") if is_commit else Unreachable(why)
            marks.hit("ranges: commit wait")
            await asyncio.sleep(early_us / SECOND_US)

    def _check_space(self, commit: Commit, keys: Keys, *, is_cleanup: bool = False) -> None:
        """Raise DiskFull unless a commit fits, only deletes, or is a cleanup for which the reserve is enough."""
        context, space = self._shared.context, self._shared.context.space
        if not space.is_any_short:
            return
        groups = [report.voters for report in self._shared.directory.cover(keys) or ()]
        short = [voters for voters in groups if 2 * sum(map(space.is_short_at, voters)) >= len(voters)]
        garbage = GARBAGE_ROWS[0]  # such a row only orders the removal of pages
        written = {key: value for key, value in commit.writes.items() if value and not key.startswith(garbage)}
        if short and written:
            is_cleanup = is_cleanup or cleanups.is_declared(
                (key for key in commit.writes if key not in written), written
            )
            if not (is_cleanup and space.maybe_lend(sum(map(len, (*written, *written.values()))), short)):
                raise DiskFull(majority_short(context.config.storage))

    async def _resolve(self, coordinator: Coordinator) -> None:
        with contextlib.suppress(Unreachable):  # the leaders of the ranges call `recover`
            if coordinator.is_undecided:
                await self._ask_for_outcome(coordinator)
            if await self.courier.round(coordinator):
                self._after_resolve(coordinator)

    def _after_resolve(self, coordinator: Coordinator) -> None:
        if coordinator.group:
            self._recorded.setdefault(coordinator.group, []).append(coordinator)
        else:
            self._settle(coordinator)

    async def _forget(self, group: int, coordinators: list[Coordinator]) -> None:
        """Remove records first: as long as a range remembers a transaction, it repeats this step."""
        reply = await self._shared.context.ask_group(group, [decisions.FORGET, *(one.id for one in coordinators)], None)
        for coordinator in () if isinstance(reply, ReplyError) else coordinators:
            self._settle(coordinator)

    def _settle(self, coordinator: Coordinator) -> None:
        for report in self._shared.directory.cover(coordinator.keys) or ():
            self._settled.setdefault(report.start, []).append(coordinator.id)

    async def recover(self, transaction: bytes, keys: Keys) -> None:
        """Finish a transaction whose gateway may have failed. This is safe even if it has not."""
        if transaction not in self._recovering:
            self._recovering[transaction] = None
            self.counts["recoveries"] += 1
            marks.hit("ranges: recovered a transaction")
            keys, group = split_group(keys)
            try:
                with contextlib.suppress(Unreachable):
                    if await self.courier.round(coordinator := Coordinator(transaction, keys, group=group)):
                        await self._resolve(coordinator)
            finally:
                del self._recovering[transaction]

    def look(self) -> None:
        """Tell the ranges which transactions are resolved everywhere."""
        recorded, self._recorded = self._recorded, {}
        for group, coordinators in recorded.items():
            self._shared.spawn(self._forget(group, coordinators))
        settled, self._settled = self._settled, {}
        for start, ids in settled.items():
            if report := self._shared.directory.find(start):
                self.courier.tell(report, Forget(ids))


def _key_before(end: bytes) -> bytes:
    """Return the greatest possible key below a bound that is not empty."""
    if len(end) > KEY_BYTES_MAX or end[-1] == 0:
        return end[:-1]
    return (end[:-1] + bytes([end[-1] - 1])).ljust(KEY_BYTES_MAX, b"\xff")
