"""`quorate postgresql switchover` picks by replay, and says truly what has happened."""

import asyncio
import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from quorate.kernel.errors import Refused
from quorate.node.replication.greeting import Condition
from quorate.node.server.postgresql.commands import PostgresqlCommands
from quorate.node.server.postgresql.stored_record import PostgresqlRecord
from quorate.postgresql.channel import Report, SlotReport
from quorate.postgresql.record import Entry, Record, decode_record, encode_record

NODES = {node: Entry(f"db{node}:5432", f"db{node}:7280") for node in (1, 2, 3)}
SERVING = Record(secret="", nodes=NODES, members=(1, 2, 3), primary=1, is_serving=True, has_served=True)


class StoredInMemory(PostgresqlRecord):
    """`outcome` stands for the supervisors: it returns the record that follows one with a successor."""

    def __init__(self, outcome):
        super().__init__(None)
        self.successors, self._outcome, self._record = [], outcome, SERVING
        load = json.dumps({"replay_lag_bytes": {2: 90 << 20, 3: 100}})
        self.report = Report(activity="primary", load=load)

    def applied(self):
        return encode_record(self._record), 0

    async def read(self):
        return self.applied()

    async def put(self, data, _version):
        self.successors.append((record := decode_record(data)).preferred)
        self._record = replace(self._outcome(record), preferred=0)


def elected(record, node):
    return replace(record.next_epoch(), primary=node, is_serving=True)


def switch_over(stored, node=0, *, slow_disks=()):
    links = SimpleNamespace(conditions={member: Condition(is_slow=member in slow_disks) for member in NODES})
    stored.conditions = links.conditions
    commands = PostgresqlCommands(SimpleNamespace(first=SimpleNamespace(context=SimpleNamespace(links=links))))
    commands.stored = stored
    return asyncio.run(commands.run([b"SWITCHOVER", b"%d" % node]))


def test_the_successor_is_the_standby_with_the_least_to_replay():
    assert switch_over(StoredInMemory(lambda record: elected(record, record.preferred))) == 3


def test_a_standby_that_has_a_copy_of_a_slot_comes_before_a_more_current_one():
    stored = StoredInMemory(lambda record: elected(record, record.preferred))
    stored.report = replace(stored.report, slots=(SlotReport(name="feed", copies=(2,)),))
    assert switch_over(stored) == 2


@pytest.mark.parametrize(("slow_disks", "successor"), [((3,), 2), ((1, 2, 3), 3)])
def test_a_standby_is_passed_over_if_its_disk_is_slow_and_that_of_the_primary_is_not(slow_disks, successor):
    stored = StoredInMemory(lambda record: elected(record, record.preferred))
    assert switch_over(stored, slow_disks=slow_disks) == successor


@pytest.mark.parametrize("wanted", [0, 3])
def test_no_session_is_ended_for_a_standby_with_a_slow_disk(wanted):
    stored = StoredInMemory(lambda record: elected(record, record.preferred))

    with pytest.raises(Refused, match=r"node 1 stays the primary; .*the disk of node 3 is slow"):
        switch_over(stored, wanted, slow_disks=(2, 3))

    assert stored.successors == []


def test_a_switchover_is_called_off_if_the_disk_of_its_successor_becomes_slow_before_the_primary_stops():
    class Draining(StoredInMemory):
        async def put(self, data, _version):
            self.successors.append((record := decode_record(data)).preferred)
            self._record = replace(record, preferred=0) if record.preferred == record.primary else record
            self.conditions[3] = Condition(is_slow=True)

    with pytest.raises(Refused, match=r"node 1 stays the primary; the disk of node 3 is slow"):
        switch_over(stored := Draining(None), 3)

    assert stored.successors == [3, 1]


@pytest.mark.parametrize("is_stop_recorded", [True, False])
def test_after_that_stop_the_former_primary_is_preferred_to_a_successor_with_a_slow_disk(is_stop_recorded):
    class Stopping(StoredInMemory):
        async def put(self, data, _version):
            self.successors.append((record := decode_record(data)).preferred)
            if record.preferred == 3:
                self._record = record.next_epoch() if is_stop_recorded else record
            else:  # without a preference, any member may win
                self._record = replace(elected(record, record.preferred or 3), preferred=0)
            self.conditions[3] = Condition(is_slow=True)

    with pytest.raises(Refused, match="node 1 was elected again"):
        switch_over(stored := Stopping(None), 3)

    assert stored.successors == [3, 1]


def lacking(*nodes):
    return replace(SERVING, nodes=NODES | {node: replace(NODES[node], lacks="ICU 72") for node in nodes})


def test_a_switchover_waits_for_the_primary_to_notice_what_the_standbys_lack():
    class Noticing(StoredInMemory):
        async def read(self):
            asyncio.get_running_loop().call_later(0.1, setattr, self, "_record", lacking(1, 2, 3))
            return self.applied()

    stored = Noticing(lambda record: elected(record, record.preferred))
    stored._record = lacking(2, 3)

    assert switch_over(stored) == 3


def test_a_switchover_is_refused_if_only_the_standbys_lack_something(monkeypatch):
    monkeypatch.setattr("quorate.node.server.postgresql.commands.REPLAY_PATIENCE_S", 0.1)
    stored = StoredInMemory(lambda record: elected(record, record.preferred))
    stored._record = lacking(2, 3)

    with pytest.raises(Refused, match="no standby can take over"):
        switch_over(stored)

    assert stored.successors == []


def test_the_answer_is_the_node_that_was_elected_and_not_the_one_that_was_asked_for():
    assert switch_over(StoredInMemory(lambda record: elected(record, 2)), 3) == 2


def test_an_old_primary_that_is_elected_again_is_no_success_and_sessions_are_not_ended_twice():
    stored = StoredInMemory(lambda record: elected(record, 1))

    with pytest.raises(Refused, match=r"node 3 has not taken over, and node 1 was elected again\. Open sessions have"):
        switch_over(stored)

    assert stored.successors == [3]


def test_each_standby_is_tried_while_the_primary_has_not_stopped():
    stored = StoredInMemory(lambda record: record)

    with pytest.raises(Refused, match="no standby can take over, so node 1 stays the primary; node 2 has 90 MiB to"):
        switch_over(stored)

    assert stored.successors == [3, 2]
