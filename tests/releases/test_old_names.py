"""The Python names of release 0.1.0 (commit cf03c0e), used as its programs used them."""

import asyncio
import contextlib
import importlib
import math
import pickle
import random
import subprocess
import sys
import xml.etree.ElementTree as ET
from pathlib import Path

import pytest
from quorate.doors.http.old_metrics import OLD_METRICS

from quorate import client, kernel, placement, services, sim, store
from quorate.check import History
from quorate.clocks import Dot, VersionVector
from quorate.crdt import CausalBroadcast, GCounter
from quorate.doors.resp import RespConfig, RespServer
from quorate.env import Address
from quorate.kernel import SECOND, Duration, Machine
from quorate.kernel.old_names import OLD_MEMBERS, OLD_NAMES
from quorate.lab import Conditions
from quorate.sketches import MerkleTree, TreeWalk
from quorate.store import Command, KeyValueStore, LocalBackend, MemoryBase

NAMES = [(package, name) for package, names in OLD_NAMES.items() for name in names]


@contextlib.contextmanager
def deprecated(replacement):
    """Expect only warnings that point at this file, and one that names the replacement."""
    with pytest.warns(DeprecationWarning) as caught:
        yield
    assert {one.filename for one in caught} == {__file__}
    assert any(replacement in str(one.message).partition("; use ")[2] for one in caught)


def backend():
    return LocalBackend(KeyValueStore(MemoryBase()), lambda: 1_000)


# -- all names --------


@pytest.mark.parametrize(("package", "name"), NAMES)
def test_an_import_warns_once_at_its_line(package, name):
    with pytest.warns(DeprecationWarning, match=f"{package}.{name} is deprecated; use .") as caught:
        exec(compile(f"\nfrom {package} import {name}", "program.py", "exec"), {})

    assert [(one.filename, one.lineno) for one in caught] == [("program.py", 2)]


@pytest.mark.parametrize("package", OLD_NAMES)
def test_an_import_of_all_names_includes_the_old_ones_without_a_warning(package):
    found = {}
    exec(f"from {package} import *", found)

    assert found.keys() >= OLD_NAMES[package].keys()
    assert not OLD_NAMES[package].keys() & dir(importlib.import_module(package))
    with pytest.raises(AttributeError, match="no attribute 'nothing'"):
        importlib.import_module(package).nothing  # noqa: B018


@pytest.mark.slow
@pytest.mark.real
def test_importing_the_packages_loads_no_old_code():
    packages = ", ".join({*OLD_NAMES, *OLD_MEMBERS, "quorate.sync", "quorate.server", "quorate.cli"})
    program = f"import sys, {packages}; print(*sorted(m for m in sys.modules if m.startswith('quorate.deprecated.')))"
    shown = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, check=True)

    assert shown.stdout.split() == []


def test_the_page_lists_every_old_name():
    page = (Path(__file__).parents[2] / "docs" / "older/deprecated-names.md").read_text(encoding="utf-8")
    members = [".".join(path.split(".")[-2:]) for paths in OLD_MEMBERS.values() for path in paths if "__" not in path]
    names = [name for package, name in NAMES if package != "quorate.lab.scale"]

    assert [name for name in names + members if f"`{name}`" not in page] == []


def test_old_metrics_are_counters_of_today():
    from quorate.doors.http.metric_names import HELP

    assert [name for name in OLD_METRICS if f"{name}_total" not in HELP] == []


# -- parts --------


def test_bad_payload_catches_bytes_that_are_no_value():
    with deprecated("BadContent"), pytest.raises(kernel.BadPayload):
        GCounter.from_bytes(kernel.Envelope(GCounter.kind, 1, str).encode("text"), actor=1)


def test_a_vector_is_made_from_dots():
    with deprecated("with_dot"):
        assert VersionVector.from_dots([Dot(1, 3), Dot(1, 2), Dot(2, 1)]) == VersionVector({1: 3, 2: 1})


def test_hearing_of_a_delivery_makes_it_stable():
    here, there = (CausalBroadcast(actor=actor, members=[1, 2]) for actor in (1, 2))
    there.receive(here.send(b"a"))
    with deprecated("acknowledge"):
        here.hear(2, there.delivered)

    assert here.stable() == VersionVector({1: 1})


def test_a_walk_finds_the_leaf_that_differs():
    mine, theirs = MerkleTree(), MerkleTree()
    theirs.put(b"key", b"value")
    walk = TreeWalk(mine)
    with deprecated("pending"):
        while nodes := walk.wanted():
            walk.learn(theirs.digests(nodes), of=theirs)

    assert len(walk.differing()) == 1


def test_the_length_of_a_history_counts_events_and_other_uses_do_not_warn():
    history = History.from_lines(f'{{"process": 0, "type": "{kind}", "f": "read"}}' for kind in ("invoke", "ok"))
    with deprecated("len(history.events)"):
        assert len(history) == 2

    assert len(list(history)) == len(sorted(history, key=id)) == 1


def test_conditions_without_a_fault_are_clear():
    with deprecated("Conditions()"):
        assert (Conditions().is_clear, Conditions(loss=0.1).is_clear) == (True, False)


def test_placements_are_drawn_with_a_title():
    row = placement.compare(
        placement.Jump(list("abcd")), newcomer="e", replica_count=2, key_count=100, rng=random.Random(1)
    )
    with deprecated("placement_svg"):
        picture = placement.to_svg([row], title="a < b")

    assert {"a < b", row.kind} <= set(ET.fromstring(picture).itertext())


# -- store and client --------


def test_keys_have_slots_and_prefixes_have_ends():
    with deprecated("quorate.node.store.slot_of"):
        assert (client.SLOT_COUNT, client.slot_of(b"foo"), client.place_of(b"foo", 4)) == (16_384, 12_182, 2)
        assert [client.end_of_prefix(prefix) for prefix in (b"a\xff", b"\xff", b"")] == [b"b", b"", b""]


def test_the_keys_of_commands_and_transactions_are_named():
    command = Command(0, [b"MSET", b"a", b"1", b"b", b"2"])
    with deprecated("quorate.node.store.named_keys"):
        assert client.named_keys(command) == [b"a", b"b"]
        assert store.transaction_keys(store.transaction(0, [(0, b"w", 1)], [command])) == [b"w", b"a", b"b"]
        assert store.transaction_keys(command) == []


def test_the_commands_of_leaderless_keyspaces_are_listed():
    with deprecated("quorate.node.store.leaderless"):
        assert b"SET" in store.available.ENTRIES


def test_a_store_counts_and_reports_changes():
    node, changes = backend(), []
    node.store.apply(1, 0, [Command(0, [b"MSET", b"a", b"1", b"b", b"2"])])
    node.watch(changes.append)
    with deprecated("on_change"):
        assert node.store.dirty_count == 2
        node.store.note_change(3, b"c", "put")

    assert [(one.revision, one.db, one.key) for one in changes] == [(node.store.revision + 1, 3, b"c")]


def test_a_base_is_replaced():
    base = MemoryBase(b"old", [(b"z", b"0")])
    with deprecated("MemoryBase(meta, pairs)"):
        base.replace(b"new", [(b"b", b"2"), (b"a", b"1")])

    assert (base.meta, list(base.scan(b"", None))) == (b"new", [(b"a", b"1"), (b"b", b"2")])


def test_a_command_of_the_program_is_executed_for_a_subclass_of_caller(monkeypatch):
    class Collector(store.Caller):
        def __init__(self):
            self.replies = []

        def complete(self, reply):
            self.replies.append(reply)

    with deprecated("StoreCommand"):
        spec = store.CommandSpec("twice", 2, ("readonly",), 1, 1, 1, lambda _space, args: args[1] * 2, 0)
    monkeypatch.setitem(store.COMMANDS, b"TWICE", spec)
    caller = Collector()
    backend().read(Command(0, [b"TWICE", b"ab"]), caller)

    assert {caller: caller.replies}[caller] == [b"abab"]
    assert not caller.defers_reads


def test_a_local_executor_needs_only_a_backend():
    async def main():
        with deprecated("LocalExecutor(node, env)"):
            db = client.Database(client.LocalExecutor(backend()))
        await db.put("a", "1")
        return await db.get("a")

    assert asyncio.run(main()) == b"1"


# -- the Redis port --------


def with_port(config, program):
    with sim.World(1) as world:
        env = sim.make_env(world.lab)

        async def main():
            server = RespServer(env, backend(), config)
            await program(env, server, await server.start(Address("127.0.0.1", 6379)))

        world.run(main(), timeout=Duration(30 * SECOND))


def test_a_connection_passes_pushes_to_its_argument():
    async def program(env, server, address):
        pushes = []
        with deprecated("Connection.on_push"):
            assert client.Connection(pushes.append).on_push == pushes.append
            listener = await client.Connection.open(env.streams, address, password="secret", on_push=pushes.append)
            assert server.needs_password
            assert not RespServer(env, backend()).needs_password
        listener.send([b"SUBSCRIBE", b"news"])
        await asyncio.sleep(1)

        assert pushes == [[b"subscribe", b"news", 1]]

    with_port(RespConfig(password="secret"), program)


@pytest.mark.parametrize(
    ("limits", "left_count"), [({"push_bytes_max": 1 << 17}, 1), ({"output_bytes_max": 1 << 17}, 2)]
)
def test_a_subscriber_that_does_not_read_is_disconnected_at_the_limit_for_pushes(limits, left_count):
    async def program(env, server, address):
        subscriber, publisher = [await client.Connection.open(env.streams, address) for _ in range(2)]
        subscriber.send([b"SUBSCRIBE", b"news"])
        await asyncio.sleep(1)
        subscriber._transport.pause_reading()
        with deprecated("client_bytes_max"):
            found = [server.output_limit(one) for one in server.connections.values()]
        assert found == [server.config.push_bytes_max, server.config.output_bytes_max]
        for _ in range(20):
            await publisher.request([b"PUBLISH", b"news", b"x" * 100_000])

        assert len(server.connections) == left_count

    with deprecated("client_bytes_max"):
        config = RespConfig(**limits)
    with_port(config, program)


def test_waking_a_waiter_serves_an_element_that_it_has_missed():
    async def program(env, server, address):
        reply = (await client.Connection.open(env.streams, address)).send([b"BLPOP", b"list", b"0"])
        await asyncio.sleep(1)
        server.backend.store.on_change = None
        server.backend.write(Command(0, [b"RPUSH", b"list", b"a"]), store.Answer())
        await asyncio.sleep(1)
        assert not reply.done()
        with deprecated("look_at_all"):
            server.wake_soon(*server.blocking._by_connection.values())

        assert await reply == [b"list", b"a"]

    with_port(RespConfig(), program)


# -- the simulator --------


def test_an_observer_keeps_its_last_events_and_they_are_drawn():
    with deprecated("Observer()"):
        observer = sim.Observer(limit=2)
    for number in range(3):
        observer.happened(number, "b", f"step {number}")
    with deprecated("Observer.diagram"):
        ping = sim.Sight(1_500_000, "PING", "b", "a", 1_400_000)
        assert ping == sim.Sight(at=1_500_000, text="PING", host="b", source="a", sent_at=1_400_000)
        assert (ping.text, ping.host, ping.source, ping.sent_at) == ("PING", "b", "a", 1_400_000)
        assert [sim.Sight(0, "b", packet).text for packet in (b"a\r\n\x00", b"")] == ["a ·", "FIN"]
        lines = sim.diagram([*observer.sights, ping], missing_count=1).splitlines()

    assert [line.split()[-1] for line in lines] == ["shown", "b", "1", "2", "PING"]
    assert "▶" in lines[-1]
    assert pickle.loads(pickle.dumps(ping)) == ping


def test_an_outcome_needs_no_planned_faults():
    assert sim.Outcome(None, sim.FaultSchedule(), {}, sim.Observer(), 0, 0).mark is None


@pytest.mark.usefixtures("patched_once")
def test_a_shrunk_run_counts_its_draws():
    async def program(world):
        stream = world.choices.stream("dice")
        assert [stream.draw() for _ in range(8)][2] == -1

    shrunk = sim.shrink_trial(program, sim.Setup(), sim.Recipe(seed=1))
    with deprecated("recipe and outcome"):
        assert shrunk.draw_count < 8 <= shrunk.draw_count_before
        assert shrunk.fault_count_before == 0


def test_a_machine_runs_until_it_crashes():
    class Idle(Machine):
        def _on_event(self, event):
            pass

    with sim.World(1) as world:
        host = sim.CoreCluster(world, lambda *_: Idle(), [1]).hosts[1]
        host.start()
        host.pause()
        assert host.is_running
        host.crash()
        assert not host.is_running


def test_the_loop_connects_a_socket():
    async def main():
        accepted = asyncio.Event()
        await asyncio.start_server(lambda _reader, writer: (accepted.set(), writer.close()), port=80)
        with deprecated("sock_connect"):
            await asyncio.get_running_loop().connect_socket(None, 80)
            with pytest.raises(ConnectionRefusedError):
                await asyncio.get_running_loop().connect_socket("localhost", 81)
        await accepted.wait()

    with sim.World(1) as world:
        world.run(main(), timeout=Duration(30 * SECOND))


@pytest.mark.parametrize("seed", range(3))
def test_a_time_client_brackets_true_time_although_one_server_is_wrong_and_packets_are_lost(seed):
    with deprecated("TimeEstimator"):
        server_class, client_class = services.NTPServer, services.NTPClient

    async def serve(env):
        await server_class(env, error=Duration(20_000_000)).start(Address("0.0.0.0", 123))
        await asyncio.Event().wait()

    with sim.World(seed, link=sim.LinkPolicy(lose=0.1, repeat=0.1, reorder=0.1)) as world:
        hosts = [world.host(f"server-{number}") for number in range(3)]
        for host in hosts:
            host.start(serve)
        hosts[0].jump_wall(60 * SECOND)
        env = sim.make_env(world.lab)

        async def main():
            time = client_class(env, servers=[Address(host.ip, 123) for host in hosts], poll_interval=SECOND)
            await time.start(Address("0.0.0.0", 0))
            await asyncio.sleep(10)
            return time.now(), env.clock.wall_ns()

        interval, true_ns = world.run(main())

    assert interval.earliest_ns <= true_ns <= interval.latest_ns
    assert interval.width_ns < SECOND // 2


# -- the laboratory --------


@pytest.mark.slow
def test_designs_are_compared_step_by_step():
    from quorate.lab import compare as c

    with deprecated("OrderedDesign"):
        design = c.RaftDesign(election_ms=200, lease=True)
        assert isinstance(design, c.Design)
        assert c.design_text(design) == "raft:lease,election=200"
        assert c.LeaderlessDesign(r="1").read_quorum == 1
        assert set(c.SCENARIOS_DEFAULT) <= set(c.SCENARIOS)
        scenario = c.scenario_named("none", 3)
        assert isinstance(scenario, c.Scenario)
        assert scenario.side_of(1) in scenario.sides

        timeline, load = c.Timeline(SECOND // 4, SECOND // 2, SECOND // 4), c.Load(rate=40.0, key_count=4)
        plan = c.RunPlan(
            design=design, scenario="none", node_count=3, timeline=timeline, load=load, network=c.Network()
        )
        runner: c.Runner = c.run_here
        (run,) = runner([plan])
        assert isinstance(run, c.RunResult)
        assert (run.strip_step_ns, type(run.reads)(asked=4, served=3).share) == (SECOND // 4, 0.75)

        card = c.make_card(design, [run])
        assert isinstance(card, c.Card)
        assert card.letters == c.derive([run])
        assert isinstance(card.letters, c.Letters)
        assert any(rule.startswith(card.letters.text) for rule in c.RULES)
        assert all(isinstance(one, c.Predicted) for one in card.predictions)
        assert card.design in c.card_panel(card).title
        comparison = c.Comparison(options=c.CompareOptions(designs=("raft",)), command="", cards=[card])
        assert len(c.summary_table(comparison).columns) == 2

        done = []
        assert c.run_really([plan], done.append, run=lambda _plan: run) == [run]
        assert done == [1]
        with pytest.raises(kernel.errors.UsageError, match="only in simulation"):
            c.run_real(c.RunPlan(design=design, scenario="skew"))


@pytest.mark.slow
def test_staleness_is_predicted_and_measured():
    from quorate.lab import compare as c

    with deprecated("quorate.lab.compare.pbs.predict"):
        fit = c.fit_named(next(iter(c.FITS)))
        assert (type(fit), type(fit.write), type(c.PUBLISHED[0])) == (c.Fit, c.Mixture, c.Published)
        prediction = c.predict_fit(fit, r=2, w=2, trial_count=50)
        assert isinstance(prediction, c.Prediction)
        assert prediction.consistent_at(0) == 1
        same = c.predict(lambda _rng: ([1.0] * 3,) * 4, r=1, w=1, trial_count=5, rng=random.Random(1))
        assert same.write_latencies == [2.0] * 5
        trials = c.measure_fit(fit, r=2, w=2, trial_count=5, after_ms=(0.0,))
        assert isinstance(trials, c.Trials)
        assert trials.consistent_at(0.0)[0] == 1

        (row,) = c.predict_rows(
            c.PBSOptions(fits=(fit.name,), quorums=((1, 1),), trial_count=50, cluster_trial_count=0)
        )
        assert isinstance(row, c.PBSRow)
        assert row.miss == c.miss_probability(3, 1, 1) == 2 / 3
        assert c.miss_probability(3, 1, 1, version_count=2) == pytest.approx(4 / 9)
        assert (c.quantile([1, 2, 3, 4], 0.5), math.isnan(c.quantile([], 0.5))) == (2, True)


def test_jobs_are_spread_under_the_former_name_of_their_package():
    from quorate.lab import jobs, scale

    with deprecated("quorate.lab.jobs.spread"):
        assert (scale.spread, scale.Engine, scale.Drive) == (jobs.spread, jobs.Engine, jobs.Drive)
