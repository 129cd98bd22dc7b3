"""The owner of a port and its relays, for the explorer. The machines are the real ones.

Any step of a relay may be delayed for any time, so each scope includes frozen relays. The clock advances in whole leases.
"""

import enum
import math
import pickle
from collections import Counter

import msgspec

from quorate.check.explore import System, always
from quorate.postgresql.channel import LEASE_S
from quorate.postgresql.port.dialogue import Dialogue, Finding
from quorate.postgresql.port.drain import Action, Drain, Phase, Share
from quorate.postgresql.port.gate import Backend, Gate, Sight
from quorate.postgresql.port.limits import Limits
from quorate.postgresql.port.messages import message
from quorate.postgresql.port.relay_messages import IsShut, Need, Pass, ShareReport, Shut, StreamNeed, StreamPass
from quorate.postgresql.port.shared_gate import RelayGate, SharedGate

PID = 7
IDLE = Backend("idle", "1", is_waiting_for_client=True, has_written=False)
# A commit of an earlier route that no standby has, and none will get.
LOST = math.inf


def plain(value):
    """Return a hashable value that is equal for objects with equal contents."""
    if value is None or isinstance(value, (int, float, str, bytes, type, enum.Enum, msgspec.Struct)):
        return value
    if isinstance(value, (list, tuple)):
        return tuple(map(plain, value))
    if isinstance(value, frozenset):
        return frozenset(map(plain, value))
    return frozenset((key, plain(item)) for key, item in (value if isinstance(value, dict) else vars(value)).items())


class Worlds(System):
    """A choice is the name of a method of a world, with its arguments. A failed assertion is kept as the finding."""

    def __init__(self, world):
        self.world = world
        self.properties = [always("no assertion fails", lambda world: not world.finding)]

    def initial(self):
        return [self.world]

    def choices(self, world):
        return [] if world.finding else list(world.choices())

    def take(self, world, choice):
        world = pickle.loads(pickle.dumps(world))
        try:
            getattr(world, choice[0])(*choice[1:])
            world.check()
        except AssertionError as error:
            world.finding = str(error)
        return world

    def key(self, world):
        return plain(world)

    def finding_of(self, result):
        """Return the first failed assertion of a search or of walks; empty if there is none."""
        world = self.world
        for example in result.counterexamples.values():
            for choice in example.choices:
                world = self.take(world, choice)
        return world.finding


class Relay:
    def __init__(self, gate):
        self.gate, self.inbox, self.outbox = gate, [], []
        # The route of its sessions, and the replies that it has read from the server and given to its clients.
        self.route = self.read_count = self.delivered_count = 0
        # For a stream: the replies that the running barrier covers, and those that an acknowledged one has covered.
        self.told_count = self.due_count = 0
        self.is_dead = False


class GateWorld:
    """It begins with a lease that every relay has. `budget` says how often each event may happen."""

    def __init__(self, relay_count, *, shared=SharedGate, gate=Gate, relay_gate=RelayGate, **budget):
        self.finding, self.budget = "", Counter(budget)
        self.now, self.standby_lost_at = 0.0, math.inf
        # Positions in the WAL.
        self.visible = self.replicated = 0
        # By relay, the last commit whose wait a signal past the port has ended. Other relays are not judged by it.
        self.exposed = {}
        self.route = self.reported_route = 0
        self.barrier = self.granted_at = self.cancel = None
        # None, "recalling" or "paused".
        self.cut = None
        # When the cancel or the cut began to wait for the relays.
        self.waits_since = {}
        self.shared, self.relay_gate, self.relays = shared(), relay_gate, []
        self.shared.gate = gate()
        for _ in range(relay_count):
            self.start_relay()
        self.send(self.shared.pass_on(self.gate.acknowledge(self.gate.begin_barrier(0.0), {}, 0.0), 0.0))
        for number in range(relay_count):
            self.take_message(number, 0)

    @property
    def gate(self):
        return self.shared.gate

    @property
    def written(self):
        return max([self.visible, *self.exposed.values()])

    def are_shut(self, _purpose):
        return self.now >= self.shared.shut_at

    def next_messages(self, relay):
        return range(min(1, len(relay.inbox)))

    def choices(self):
        for number, relay in enumerate(self.relays):
            if relay.outbox:
                yield "hear", number
            if not relay.is_dead:
                yield from (("take_message", number, place) for place in self.next_messages(relay))
                yield from ((event, number) for event in ("read", "expose", "die") if self.budget[event])
        has_standby = self.standby_lost_at == math.inf
        possible = {
            "tick": True,
            "lose_standby": has_standby,
            "begin_barrier": self.barrier is None,
            "grant": has_standby and self.granted_at is None,
            "begin_cancel": self.cancel is None,
            "look": self.gate.needs_looks,
            "begin_cut": self.cut is None,
            "change_route": self.cancel is None,
        }
        yield from ((event,) for event, is_possible in possible.items() if is_possible and self.budget[event])
        due = {
            "acknowledge": self.barrier is not None and has_standby,
            "renew": self.granted_at is not None,
            "signal": self.cancel is not None and self.are_shut("cancel"),
            "pause": self.cut == "recalling" and self.are_shut("cut"),
            "resume": self.cut == "paused",
            "report_route": self.reported_route < self.route and self.are_shut("route"),
        }
        yield from ((event,) for event, is_due in due.items() if is_due)

    def check(self):
        if type(self.shared) is SharedGate:  # a planted bug must be found by its effect
            self.shared.check_invariants(self.now)
        for since in self.waits_since.values():
            assert self.shared.shut_at <= since + LEASE_S, "a frozen relay is waited for longer than a lease"
        for relay in self.relays:
            if not (relay.is_dead or relay.inbox or relay.outbox) and self.now < self.gate.open_until:
                assert relay.delivered_count == relay.read_count, "a reply is stranded"

    def send(self, messages):
        for number, sent in messages:
            if not self.relays[number].is_dead:
                self.relays[number].inbox.append(sent)

    def pass_on(self, released=()):
        self.send(self.shared.pass_on(released, self.now))

    # -- a relay --------

    def start_relay(self):
        self.relays.append(Relay(self.relay_gate()))
        self.relays[-1].route = self.route
        self.shared.add(len(self.relays) - 1)
        self.pass_on()

    def expose(self, number):
        """A signal that has not passed the port ends the wait of a commit, whose session gets the warning."""
        self.budget["expose"] -= 1
        self.budget["read"] += 1
        self.exposed[number] = self.written + 1
        self.relays[number].gate.note_exposure()
        self.read(number)

    def read(self, number):
        self.budget["read"] -= 1
        relay = self.relays[number]
        relay.read_count += 1
        # Once the route is reported, the supervisor stops the server, which reveals the commits that were waiting.
        shown = LOST if relay.route < self.reported_route else max(self.visible, self.exposed.get(number, 0))
        reply = relay.read_count, relay.route, shown, self.now, self.cut == "paused" and 1 + self.budget["begin_cut"]
        if self.now < relay.gate.open_until:
            self.deliver(relay, reply)
        elif relay.gate.hold(reply, 1):
            relay.outbox.append(relay.gate.need())

    def deliver(self, relay, reply):
        place, route, shown, read_at, cut = reply
        assert route == relay.route and shown <= self.replicated, "a failover removes the row"
        assert place == relay.delivered_count + 1, "a reply overtakes another"
        assert read_at < self.standby_lost_at + LEASE_S, "another primary may have newer rows"
        assert not (self.cut == "paused" and cut == 1 + self.budget["begin_cut"]), "a reply escapes a cut"
        relay.delivered_count = place

    def take_message(self, number, place):
        relay = self.relays[number]
        match relay.inbox.pop(place):
            case Pass() as sent:
                for reply in relay.gate.on_pass(sent, self.now):
                    self.deliver(relay, reply)
            case Shut():
                relay.gate.on_shut()
                relay.outbox.append(IsShut())
            case _:
                relay.gate.on_new_route()
                relay.route, relay.delivered_count = relay.route + 1, relay.read_count

    def die(self, number):
        self.budget["die"] -= 1
        relay = self.relays[number]
        relay.is_dead, relay.inbox = True, []
        relay.outbox.append("the end of its socket")

    # -- the owner --------

    def hear(self, number):
        match self.relays[number].outbox.pop(0):
            case Need() as need:
                self.send(self.shared.on_need(number, need, self.now))
            case IsShut():
                self.send(self.shared.on_is_shut(number, self.now))
            case _:
                self.shared.remove(number)
                self.start_relay()

    def begin_barrier(self):
        self.budget["begin_barrier"] -= 1
        self.barrier = self.gate.begin_barrier(self.now), self.written

    def acknowledge(self):
        (barrier, position), self.barrier = self.barrier, None
        self.replicated = max(self.replicated, position)
        self.pass_on(self.gate.acknowledge(barrier, {PID: IDLE}, self.now))

    def grant(self):
        self.budget["grant"] -= 1
        self.granted_at = self.now

    def renew(self):
        granted_at, self.granted_at = self.granted_at, None
        self.pass_on(self.gate.renew(granted_at, self.now))

    def begin_cancel(self):
        self.budget["begin_cancel"] -= 1
        self.cancel, self.waits_since["cancel"] = self.gate.begin_cancel(PID, self.now), self.now
        self.pass_on()

    def signal(self):
        """It ends the wait of a commit."""
        self.visible = self.written + 1
        self.cancel.is_signalled, self.cancel = True, None
        del self.waits_since["cancel"]

    def look(self):
        self.budget["look"] -= 1
        sight = Sight({PID: IDLE}, frozenset({PID} if self.visible > self.replicated else ()))
        self.pass_on(self.gate.finish_look(self.gate.begin_look(self.now), sight, self.now))

    def begin_cut(self):
        self.budget["begin_cut"] -= 1
        self.cut, self.waits_since["cut"] = "recalling", self.now
        self.send(self.shared.begin_recall(self.now))

    def pause(self):
        self.cut = "paused"
        del self.waits_since["cut"]
        self.gate.pause()
        self.send(self.shared.end_recall(self.now))

    def resume(self):
        self.cut = None
        self.pass_on(self.gate.resume(self.now))

    def change_route(self):
        self.budget["change_route"] -= 1
        self.route += 1
        self.barrier = self.granted_at = None
        self.send(self.shared.reset(self.now))

    def report_route(self):
        self.reported_route = self.route

    # -- the surroundings --------

    def tick(self):
        self.budget["tick"] -= 1
        self.now += LEASE_S

    def lose_standby(self):
        self.budget["lose_standby"] -= 1
        self.standby_lost_at = self.now


class StreamWorld(GateWorld):
    """Each relay also has a stream, which shows commits that still wait for the standbys."""

    def __init__(self, relay_count, *, stream_gate=RelayGate, **options):
        self.stream_gate, self.streams, self.flushed = stream_gate, [], 0
        super().__init__(relay_count, **options)

    def start_relay(self):
        self.streams.append(Relay(self.stream_gate()))
        super().start_relay()

    def choices(self):
        yield from super().choices()
        if self.budget["decode"]:
            yield from (("decode", number) for number, relay in enumerate(self.relays) if not relay.is_dead)

    def decode(self, number):
        self.budget["decode"] -= 1
        relay, stream = self.relays[number], self.streams[number]
        self.flushed, stream.read_count = max(self.flushed, self.visible) + 1, stream.read_count + 1
        shown = LOST if relay.route < self.route else self.flushed
        stream.route, cut = relay.route, self.cut == "paused" and 1 + self.budget["begin_cut"]
        stream.gate.hold((stream.read_count, relay.route, shown, self.now, cut), 1)
        relay.outbox.append(StreamNeed(stream.gate.need().count))

    def take_message(self, number, place):
        relay, stream = self.relays[number], self.streams[number]
        if isinstance(relay.inbox[place], StreamPass):
            for reply in stream.gate.on_pass(Pass(relay.inbox.pop(place).count, -math.inf), self.now):
                self.deliver(stream, reply)
            return
        super().take_message(number, place)
        if stream.route != relay.route:
            stream.gate.on_new_route()
            stream.route, stream.delivered_count = relay.route, stream.read_count

    def hear(self, number):
        if isinstance(self.relays[number].outbox[0], StreamNeed):
            self.shared.on_stream_need(number, self.relays[number].outbox.pop(0), self.now)
        else:
            super().hear(number)

    def begin_barrier(self):
        super().begin_barrier()
        self.barrier = self.barrier[0], max(self.flushed, self.visible)
        for relay, stream in zip(self.relays, self.streams, strict=True):
            stream.told_count = 0 if relay.outbox else stream.read_count

    def acknowledge(self):
        super().acknowledge()
        for stream in self.streams if self.cut != "paused" else ():
            stream.due_count = max(stream.due_count, stream.told_count)

    def check(self):
        super().check()
        for relay, stream in zip(self.relays, self.streams, strict=True):
            if not (relay.is_dead or relay.inbox):
                assert stream.delivered_count >= stream.due_count, "a stream waits for a second barrier"


class DrainWorld:
    """Each relay has one session, which is silent at first and may begin and end transactions."""

    # A silence has passed, the deadline, and the time for the last reports.
    LIMITS = Limits(closing_s=Limits().drain_s - 1.0)
    TIMES = (0.0, 1.0, Limits().drain_s, Limits().drain_s + Limits().drain_report_s)

    def __init__(self, relay_count, *, may_end_sessions, share=Share, drain=Drain, **budget):
        self.finding, self.budget, self.moment = "", Counter(budget), 0
        self.may_end_sessions = may_end_sessions
        self.drain = drain(self.LIMITS, 0.0, may_end_sessions=may_end_sessions)
        self.relays, self.reports = [], {}
        for number in range(relay_count):
            relay = Relay(None)
            relay.share, relay.report = share(self.LIMITS, 0.0, may_end_sessions=may_end_sessions), ShareReport(1)
            relay.dialogue, relay.fate, relay.status = Dialogue(), None, b"I"
            relay.dialogue.on_reply(message(b"Z", b"I"), -1.0)
            self.relays.append(relay)
            self.reports[number] = relay.report

    @property
    def now(self):
        return self.TIMES[self.moment]

    def choices(self):
        for number, relay in enumerate(self.relays):
            if relay.outbox:
                yield "hear", number
            if relay.is_dead:
                continue
            if relay.inbox:
                yield "take_step", number
            if not relay.share.phase.is_final:
                yield "review_share", number
            if self.budget["request"] and relay.fate is None and not relay.dialogue.withheld:
                yield "request", number
            if self.budget["die"]:
                yield "die", number
        if self.drain.phase is Phase.RUNNING:
            yield ("review",)
        if self.moment < len(self.TIMES) - 1:
            yield ("tick",)

    def check(self):
        for relay in self.relays:
            if self.drain.phase is Phase.ABANDONED:
                assert relay.fate is None, "a silent session is closed in vain"
                if not (relay.is_dead or relay.inbox):
                    assert not (relay.dialogue.withheld or relay.dialogue.is_suspended), "a session stays suspended"
            if self.drain.phase is Phase.COMPLETE and self.moment < len(self.TIMES) - 1:
                assert relay.is_dead or relay.fate is not None, "a session is left"

    def tick(self):
        self.moment += 1

    def die(self, number):
        self.budget["die"] -= 1
        self.relays[number].is_dead = True
        self.relays[number].outbox.append(None)

    def request(self, number):
        self.budget["request"] -= 1
        relay = self.relays[number]
        self.execute(relay, relay.dialogue.on_request(message(b"Q", b"BEGIN OR COMMIT\0")))

    def execute(self, relay, request):
        if request:
            relay.status = b"T" if relay.status == b"I" else b"I"
            relay.dialogue.on_reply(message(b"Z", relay.status), self.now)

    def review_share(self, number):
        relay = self.relays[number]
        self.act(relay, relay.share.review({} if relay.fate else {0: relay.dialogue}, self.now))

    def take_step(self, number):
        relay = self.relays[number]
        self.act(relay, relay.share.take(relay.inbox.pop(0), {} if relay.fate else {0: relay.dialogue}, self.now))

    def act(self, relay, actions):
        match actions.get(0):
            case Action.INSPECT:
                relay.dialogue.finding = Finding.STATELESS
            case Action.RELEASE:
                self.execute(relay, relay.dialogue.release())
            case Action.DISMISS:
                assert relay.status == b"I", "a transaction is lost"
                relay.fate = Action.DISMISS
            case Action.END:
                assert self.may_end_sessions, "a session is ended although the drain should be abandoned"
                relay.fate = Action.END
        if (report := ShareReport(1, relay.share.step_count, relay.share.phase)) != relay.report:
            relay.report = report
            relay.outbox.append(report)

    def hear(self, number):
        if (report := self.relays[number].outbox.pop(0)) is None:
            del self.reports[number]
        else:
            self.reports[number] = report

    def review(self):
        if (step := self.drain.review(self.reports.values(), self.now)) is not None:
            for number in self.reports:
                self.relays[number].inbox.append(step)
        if self.moment == len(self.TIMES) - 1 and step is None:
            assert self.drain.phase.is_final, "a frozen relay lengthens the drain"
