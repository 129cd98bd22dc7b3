"""Three supervisors with the real election and the real health machine. Servers, disks and the network are models.

Each thread of a supervisor is a generator, which yields the time that it waits. Only the supervisor's own commits make
the WAL grow, as on a site whose port is being replaced.
"""

import heapq
import itertools
from collections import Counter
from functools import partial

from msgspec.structs import replace

from quorate.postgresql import steps
from quorate.postgresql.election import Election
from quorate.postgresql.health import facts, limits
from quorate.postgresql.health.chores import Lane, OfNode, OfPrimary, OfStandby, OwnLane
from quorate.postgresql.health.facts import Answer, Asked
from quorate.postgresql.health.machine import Health
from quorate.postgresql.positions import History, Position
from quorate.postgresql.record import Copy, Entry, Readiness, Record
from quorate.postgresql.steps import Fenced, Following, Leading, Signs, Unfenced

NODES, SYSTEM_ID, SUSPECT_S = (1, 2, 3), 7, 2.0
STALL_S = limits.STALL_FACTOR * SUSPECT_S
DISK_BYTES, MARGIN_BYTES = 1 << 40, limits.MARGIN_BYTES_MAX
TICK_S, START_S, REPAIR_S, LINK_S = 0.1, 0.5, 2.0, 1.0
OF_FILES = {*OfNode, OfPrimary.UNDO_ALTER_SYSTEM, OfPrimary.MAKE_READ_ONLY, OfPrimary.MAKE_WRITABLE}
OF_FILES |= {OfStandby.NOTE_STREAMING, OfStandby.HOLD_WAL, OfStandby.RELEASE_WAL}
OF_FILES -= {OfNode.CANCEL_LARGEST_WRITER}


class Failed(Exception):
    pass


class Site:
    """`troubles` counts what is wrong, as (kind, node) or for a link ("broken link", node, node)."""

    def __init__(self):
        self.now_s, self.troubles = 0.0, Counter()
        nodes = {node: Entry(port="", server=str(node)) for node in NODES}
        self.record = Record(secret="", nodes=nodes, system_id=SYSTEM_ID, version=18, has_served=True, members=NODES)
        # What the supervisors have done that ends sessions, as (time, node, words).
        self.actions = []
        self._queue, self._order = [], itertools.count()
        self.machines = {node: Machine(self, node) for node in NODES}

    def start(self, thread, machine=None):
        heapq.heappush(self._queue, (self.now_s, next(self._order), thread, machine, machine and machine.life))

    def run(self, span_s):
        end_s = self.now_s + span_s
        while self._queue[0][0] < end_s:
            self.now_s, _, thread, machine, life = heapq.heappop(self._queue)
            if machine is None or machine.life == life:
                wait_s = TICK_S if machine and machine.has("paused") else next(thread, None)
                if wait_s is not None:
                    heapq.heappush(self._queue, (self.now_s + wait_s, next(self._order), thread, machine, life))
        self.now_s = end_s

    def reaches(self, one, other):
        is_away = any(self.troubles[kind, node] for kind in ("off", "paused", "cut") for node in (one, other))
        return one == other or not (is_away or self.troubles["broken link", *sorted((one, other))])

    def has_majority(self, node):
        return sum(self.reaches(node, other) for other in NODES) >= 2

    def is_whole(self):
        record = self.record
        is_calm = all(
            not one.health.problems(one.now_s) and not one.health.is_read_only for one in self.machines.values()
        )
        return record.is_serving and not record.suspects and len(self.streaming()) == 2 and is_calm

    def streaming(self):
        return tuple(node for node, machine in self.machines.items() if machine.is_streaming())


class Machine:
    def __init__(self, site, node):
        self.site, self.node, self.life = site, node, 0
        self.history, self.lsn = History(1), 100
        self.start_count = self.temporary_bytes = 0
        self.boot()

    def has(self, *kinds):
        return any(self.site.troubles[kind, self.node] for kind in kinds)

    def boot(self):
        self.life += 1
        self.now_s = self.linked_s = 0.0
        self.record, self.role, self.watch_number = self.site.record, Unfenced(), 0
        self.end_server(is_noticed=True)
        self.health = Health(0, self.record, self.disk(), node=self.node, suspect_after_s=SUSPECT_S, free_bytes_min=0)
        for thread in (self.keep_time(), self.main(), *map(self.lane, (Lane.DISK, Lane.INVENTORY, Lane.MOVES))):
            self.site.start(thread, self)

    def switch_off(self):
        self.life += 1
        self.end_server(is_noticed=True)

    def note(self, fact):
        self.health.note(self.now_s, fact)

    def keep_time(self):
        """Also streams the WAL, and follows the record."""
        while True:
            yield TICK_S
            self.now_s += TICK_S
            if self.site.has_majority(self.node):
                self.record, self.linked_s = self.site.record, self.now_s
            if self.is_streaming():
                self.history, self.lsn = self.source.history, self.source.lsn

    # -- the server --------

    def end_server(self, *, is_noticed):
        self.ready_s, self.source, self.is_writer = None, None, False
        self.was_started = not is_noticed and self.was_started
        self.temporary_bytes = 0
        for kind in ("frozen server", "frozen postmaster", "lost shared memory", "long recovery", "stuck receiver"):
            del self.site.troubles[kind, self.node]

    @property
    def is_up(self):
        return self.ready_s is not None and self.now_s >= self.ready_s

    def is_streaming(self):
        source = self.source
        if source is None or not (self.is_up and source.is_writer and source.history.timeline == self.role.epoch):
            return False
        is_harmed = any(one.has("frozen server", "wrong MTU", "hung disk") for one in (self, source))
        return (
            not is_harmed
            and not self.has("long recovery", "stuck receiver")
            and self.site.reaches(self.node, source.node)
        )

    def disk(self):
        free_bytes = (
            MARGIN_BYTES // 4 if self.has("full disk") else MARGIN_BYTES * 3 // 2 if self.has("short disk") else None
        )
        return facts.Disk(free_bytes or DISK_BYTES // 3 - self.temporary_bytes, DISK_BYTES)

    def statement(self, chore):
        if self.has("frozen server") or (chore is OfPrimary.BEAT and self.has("hung disk")):
            yield limits.STATEMENT_S
            raise Failed("")
        if self.has("locked catalog") and chore in (
            OfPrimary.UNDO_ROLE_CHANGES,
            OfPrimary.KEEP_SLOTS,
            OfStandby.COPY_SLOTS,
        ):
            yield limits.STATEMENT_S
            raise Failed("")
        if not self.is_up:
            raise Failed("")
        if self.has("full lock table") or (
            self.has("broken ledger") and chore in (OfPrimary.KEEP_SLOTS, OfStandby.COPY_SLOTS)
        ):
            raise Failed("an error")

    # -- the threads that ask the primary --------

    def ask(self, node, *, is_new, timeout_s):
        """Return an `Answer`."""
        other, site = self.site.machines[node], self.site
        if is_new and self.has("no names or descriptors"):
            return Answer.NOT_ASKED
        is_remote = node != self.node
        is_filtered = is_new and is_remote and (other.has("firewall", "wrong MTU") or self.has("wrong MTU"))
        is_frozen = other.has("frozen server") or (is_new and other.has("frozen postmaster"))
        if not site.reaches(self.node, node) or is_filtered or is_frozen:
            yield timeout_s
            return Answer.NONE
        if other.ready_s is None:
            return Answer.NONE
        if not other.is_up or (is_new and other.has("crowded")):
            return Answer.EXCUSED
        if is_new and other.has("refused logins"):
            return Answer.EXCUSED if self.has("refused logins") or not self.is_up else Answer.REFUSED
        return Answer.GIVEN

    def asked(self, number, node, answer):
        trouble = "no address is known" if answer is Answer.NOT_ASKED else ""
        return Asked(number, answer, trouble=trouble, is_linked=self.site.reaches(self.node, node))

    def poll(self, number, record):
        primary, is_connected = self.site.machines[record.primary], False
        while number == self.watch_number:
            answer = yield from self.ask(record.primary, is_new=not is_connected, timeout_s=STALL_S)
            asked, is_connected = self.asked(number, record.primary, answer), answer is Answer.GIVEN
            self.note(asked._replace(system_id=SYSTEM_ID, flushed=Position(primary.history.timeline, primary.lsn)))
            if is_connected and primary.history.timeline == record.epoch:
                self.note(facts.HistoryRead(number, primary.history))
            yield limits.ASK_S

    def connect_again(self, number, record):
        while number == self.watch_number:
            yield limits.NEW_CONNECTION_S
            answer = yield from self.ask(record.primary, is_new=True, timeout_s=STALL_S)
            self.note(self.asked(number, record.primary, answer)._replace(is_new_connection=True))

    def try_others(self, number, record):
        def accepts(node):
            return (yield from self.ask(node, is_new=True, timeout_s=SUSPECT_S)) is Answer.GIVEN

        while number == self.watch_number:
            yield STALL_S / 10
            reaches_other = False
            for other in {*NODES} - {self.node, record.primary} if self.health.wants_others_tried(self.now_s) else ():
                reaches_other = reaches_other or (yield from accepts(other))
            self.note(facts.OthersTried(number, reaches_other and not (yield from accepts(record.primary))))

    # -- chores --------

    def lane(self, lane):
        while True:
            yield TICK_S if lane is Lane.DISK else limits.LOOK_S
            yield from self.do_chores(lane)

    def do_chores(self, lane):
        round_s = self.now_s
        while chore := self.health.take_chore(self.now_s, lane, round_s):
            try:
                yield from self.perform(chore)
            except Failed as failure:
                self.note(facts.ChoreEnded(chore, str(failure) or "timed out"))
            else:
                self.note(facts.ChoreEnded(chore))

    def perform(self, chore):
        if chore is OwnLane.LOOK_AT_DISK:
            self.note(self.disk())
        elif chore is OwnLane.QUIT_SERVER:
            self.act("quit its server")
            self.end_server(is_noticed=False)
        elif chore is OwnLane.TAKE_INVENTORY:
            is_lost = self.has("lost shared memory")
            works = self.is_up and not is_lost and not self.has("frozen server")
            self.note(facts.Findings(is_standby=not self.is_writer) if works else facts.InventoryFailed("", is_lost))
        elif chore is OfStandby.LOOK_AT_REPLAY:
            self.note((yield from self.look_at_replay()))
        elif chore not in OF_FILES:
            yield from self.statement(chore)
            if chore is OfPrimary.BEAT:
                self.lsn += 1
            elif chore is OfPrimary.STOP_WRITERS:
                self.act("ended all sessions")
            elif chore is OfNode.CANCEL_LARGEST_WRITER and self.temporary_bytes:
                self.note(facts.WriterCancelled())
                self.site.start(self.delete_files(), self)

    def delete_files(self):
        yield 1.0
        self.temporary_bytes = 0

    def look_at_replay(self):
        try:
            yield from self.statement(OfStandby.LOOK_AT_REPLAY)
        except Failed as failure:
            return (
                facts.Replayed(0) if self.ready_s is not None and not self.is_up else facts.StandbyFailed(str(failure))
            )
        # A receiver notices a silent primary only after `wal_receiver_timeout`, and then keeps trying.
        return facts.Replayed(self.lsn, self.is_streaming(), idle_s=0 if self.has("long recovery") else 1e9)

    # -- the main thread --------

    def act(self, words):
        if self.ready_s is not None:
            self.site.actions.append((self.site.now_s, self.node, words))

    def become(self, role):
        self.role, self.source = role, None
        self.note(facts.Became(role))

    def main(self):
        election = Election(self.node)
        while True:
            if self.was_started and self.ready_s is None:
                self.was_started = False
                self.become(Unfenced())
                self.note(facts.ServerEnded("it has crashed", may_be_in_copy=True))
            record = self.record
            yield from self.take(election.next_step(self.role, record, self.observe(record)), record)
            self.health.check_invariants()

    def observe(self, record):
        site, is_cut_off = self.site, self.now_s - self.linked_s > LINK_S
        self.note(facts.View(record, is_cut_off, run=self.start_count if self.was_started else 0))
        number = self.health.suspicion.number if self.health.suspicion else 0
        if number != self.watch_number:
            self.watch_number = number
            for thread in (self.poll, self.connect_again, self.try_others) if number else ():
                site.start(thread(number, record), self)
        streaming = site.streaming() if self.is_writer else ()
        readiness = Readiness.READY if self.is_up else Readiness.DOWN if self.ready_s is None else Readiness.RECOVERING
        entry = Entry(port="", server=str(self.node))
        seen = Signs(entry=entry, voters=NODES, readiness=readiness, streaming=streaming, current=streaming)
        return self.health.signs(self.now_s, replace(seen, has_lease_ended=True))

    def take(self, step, record):
        stop = partial(self.end_server, is_noticed=True)
        match step:
            case steps.Wait():
                yield from self.do_chores(Lane.MAIN)
                yield TICK_S
            case steps.Change(changed, reason):
                if self.site.has_majority(self.node) and self.site.record is record:
                    if record.is_serving and (changed.epoch > record.epoch or changed.preferred):
                        self.site.actions.append((self.site.now_s, record.primary, f"lost its place: {reason}"))
                    self.record = self.site.record = changed
                yield TICK_S / 2
            case steps.Fence():
                if self.is_writer or self.has("frozen server"):
                    stop()
                copy = Copy("", SYSTEM_ID, self.history.position_of(self.lsn), has_served=True)
                self.become(Fenced(copy, f"{self.node} {self.site.now_s}"))
            case steps.Start():
                self.start_count += 1
                self.ready_s, self.was_started = self.now_s + START_S, True
            case steps.Restart(reason):
                self.act(f"restarted its server: {reason}")
                self.become(Unfenced())
                stop()
            case steps.HandOver():
                self.become(Unfenced())
                yield 2 * TICK_S
                stop()
            case steps.Promote(position, members):
                self.become(Unfenced())
                yield START_S
                if self.is_up:
                    forks = self.history.of_ancestor(position.timeline).forks
                    self.history, self.is_writer = History(record.epoch, (*forks, position)), True
                    self.lsn += 1
                    self.become(Leading(record.epoch, members))
            case steps.Confirm():
                yield from self.do_chores(Lane.MAIN)
                yield TICK_S
                self.become(replace(self.role, is_confirmed=bool(self.site.streaming())))
            case steps.Follow():
                self.become(Following(record.epoch))
                self.source = self.site.machines[record.primary]
            case steps.Repair(history):
                self.become(Unfenced())
                stop()
                yield REPAIR_S
                self.history, self.lsn = history, history.first_lsn + 1
                if not step.may_rewind:
                    self.note(facts.CopyReplaced())
            case steps.FetchWal(donor):
                self.become(Unfenced())
                stop()
                yield REPAIR_S
                self.history, self.lsn = self.site.machines[donor].history, step.position.lsn
            case _:
                raise AssertionError(f"no trouble here needs {step}")
