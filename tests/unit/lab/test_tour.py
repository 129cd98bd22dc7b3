"""`quorate lab tour`: every command runs once, and must show the textbook's figures."""

import io
import re
from pathlib import Path

import pytest
import typer
from rich.console import Console
from typer.testing import CliRunner

from quorate.cli.app import app
from quorate.kernel.errors import UsageError
from quorate.lab import tour
from quorate.lab.show import DEMONSTRATIONS, demonstrate

pytestmark = pytest.mark.usefixtures("patched_once")
CHAPTERS = tour.select("all")
TOPICS = {name: topic for chapter in CHAPTERS.values() for name, topic in chapter.topics.items()}

# Topic → its output. Each run of white space is one space, and "…" is any text.
FIGURES = {
    "reliable": "1 is lost…3 arrives; the program gets nothing…2 arrives…gets [1, 2, 3]…gets nothing",
    "latency": "1 ms 20 ms 1 ms…10 ms 200 ms 10 ms…50 ms 1000 ms 50 ms…200 ms 4000 ms 200 ms",
    "bandwidth": "JSON 44890 36…MessagePack 24619…zlib",
    "secure": "AUTH admin simulated…card 4111-1111",
    "topology": "ConnectionRefusedError…counts to 2.",
    "administrator": "no permissions…the last voter cannot be removed",
    "transport": "raft 5.…multipaxos 5.…leaderless 2.",
    "homogeneous": "$-1 _…*2 $3 tea $1 2 %1",
    "partial-failure": " 0 2 crashed, 3 slow",
    "heartbeats": "2.9 s alive alive…3.1 s suspect alive…20.0 s suspect suspect 8.6",
    "gossip": "T0 *... 1 T1 **.. 2 T2 **** 4 32 nodes…* 32",
    "wal": "acknowledged: x = 3…replayed: x = 3",
    "byzantine": "splits without any 2 of (a b c) 1 0 3 of (a b c d) 1 1 5 of (a b c d e f g) 2 2",
    "skew": "now +0 +50 -10 +45 -20 +0 1,000 s later +0 +50 -10 +45 -20 +1",
    "ntp": "100 160 162 122 50 20…58 20",
    "lamport": "A: [1, 2, 4] B: [2, 3] C: [1, 4]",
    "vectors": "[2, 1] after [1, 1] [1, 2] concurrent [2, 1] [2, 0, 0] concurrent [1, 1, 0] [2, 2, 0] before [2, 3, 1]…: [1, 2]",
    "hybrid": "(110, 0) draft…(150, 1) final",
    "bully": "leader 4 crashes…Answer…now: [3]",
    "ring": "leader 4 crashes…members=(1, 2, 3)…now: [3]",
    "split-brain": "[1, 2] ‖ [3, 4] [2, 4] no leader [1] ‖ [2, 3] [1, 3] [3]",
    "leases": "token 1 5 s…loses power…token 2",
    "fencing": "write(1, X) rejected…write(2, Y) accepted",
    "stonith": "partition quorum 0.0 s 0 0…pause quorum 0.0 s 1 0…pause stonith 0.0 s 0 1",
    "agreement": "5, 7, 5 and decide 5, 5, 5…X, Y, X and decide X, X, X",
    "flp": "does not hold: a decision (10 choices; from choice 2 on…from here forever 2 ",
    "majorities": "3 2 1…4 3 1…5 3 2…7 4 3",
    "paxos": "Prepare(ballot=(5…Promise…Promise…Promise…Accept(ballot=(5, 1), value=b'X')…Chosen…Prepare(ballot=(4…Rejected",
    "paxos-crash": "⇒ Decided(value=b'A')",
    "raft": "Follower → Candidate → Leader…1 [1, 2, 3, 4] 2 [1, 2, 3] 3 [1, 2, 3, 4] 4 [1, 2] Committed: 3,",
    "multi-paxos": "AppendEntries…committed multipaxos:…Accept…committed…RequestVote…wins no yes the write survives yes yes",
    "pbft": "PrePrepare… Prepare…Commit…committed",
    "two-liars": "does not hold: one entry per index…1→4 PrePrepare…digest=0993…1→3 PrePrepare…digest=aa",
    "honeybadger": "0 of 3 decide with Conf…3 of 3 decide…supported values: 0 of 20…of Aux: 7 of 20",
    "followers": "x=2 x=1 x=1 x=1 x=2 x=2 x=1 x=1 x=2 x=2 x=2 x=1 x=2 x=2 x=2 x=2",
    "failover": "semi-sync ######|.…async ######|x.…down: sync ######|.…semi-sync ######|xxx",
    "chain": "Forward…Forward…Ack…Ack…committed…the tail answers without a message",
    "craq": "│ 3 │ 0 │ 1000 │ 3000 │",
    "multi-leader": "150 ms 300 291",
    "quorums": "5 5 1 True ok…new 5 1 5 True ok…new 5 3 3 True ok new new new old old new 5 1 1 False ok…old 4 2 2 False ok new new old old old",
    "anti-entropy": "65 hashes find ['y']…65 hashes find ['y']",
    "merges": "give [1, 2]…['eggs', 'milk']…'steam'",
    "crdts": "[150, 70, 150] [170, 170, 170]…[5, 3, 2] [10, 10, 10]",
    "ranges": "O-Z 1 2 2 3 3…U-Z 1 1 2 2 3…2.7 times",
    "hashing": "100° and belongs to B…A1 B1 A2 B2 A3 B3.…nodes 75%…16 each 25%",
    "indexes": "1 of 8 add…8 of 8 age 25 alice, charlie global 2 of 8…3 of 8 age 25 alice, charlie…charlie, dora",
    "filters": "present 1000 0…absent 15 985…present 1000 0…absent 6 994",
    "amdahl": "2 1.9 1.9…64 15.4",
    "linearizable": "linearizable valid",
    "sequential": "linearizable invalid sequential valid",
    "causal": "causal invalid read your writes valid",
    "own-writes": "read your writes invalid",
    "monotonic": "your writes valid monotonic reads and writes invalid",
    "cap": "minority side TimedOut 1…majority side 1 1 read after healing 1 2",
    "pacelc": "PC/EC MongoDB…PC/EL PNUTS…PA/EL DynamoDB…PA/EC",
    "acid": "500 + 300 = 800…400 + 400 = 800…without transactions: 300…with transactions: 200",
    "dirty-read": "read x = 1…read-committed invalid…g1a…read x = 0",
    "isolation": "fuzzy read SHOWN - -…write skew SHOWN SHOWN aborts",
    "repeatable-read": "read x = 0…read x = 1…serializable invalid…waits for T1…read x = 0…serializable valid",
    "2pl": "write x waits for T1…read y = 0, shared lock (lock point)…serializable valid",
    "deadlock": "deadlock T1 → T2 → T1…serializable valid",
    "mvcc": "1 100 2 200 3 300…2 of 3 versions are removed; x is still 300",
    "2pc": "blocked, waiting for 1…⇒ committed Only",
    "3pc": "deliver 2→3 Move(phase='precommitted')…⇒ committed Node 2",
    "3pc-split": "violated: all nodes have the same outcome",
    "paxos-commit": "⇒ committed Node 2",
    "saga": "3 payment fails undo: 2 reserve inventory undo: 1 create order The caller gets Failed",
    "retries": "up to 1 up to 2 up to 4… 5 0 0.",
    "idempotency": "abc123, total 100…abc123, total 100…total 200",
    "breaker": "closed → open…half-open → open…7 up Rejected open…half-open → closed",
    "bulkhead": "10 TimeoutError Rejected…5 Rejected ok",
    "queues": "queue: 1.…'accepted'…ships order 123",
    "cache": "cold 1 …warm 0 0 ms invalidated 1 ",
    "metrics": "0 errors, mean 1…2.5 ms…1000 ms…SLOWLOG: batch of 1: queue",
    "saturation": "normal 0 0 400 ms slow 20 0 600 ms slow 40 0 800 ms normal 0 0",
    "probes": "/ready 200 ok /health 200 ok, but…ticket…/live 200 ok /ready 503…page QuorateNoLeader",
    "logs": "1,002 events, 32 lines…node 2 leads…970 similar",
    "alerts": "43.2 minutes…2 % 20 36.0 h page after 43 min…ticket after 2,160 min…no alert",
    "runbooks": "ticket QuoratePeerUnreachable…#quoratepeerunreachable…page QuorateNoLeader…#quoratenoleader",
    "incidents": "is away…no leader…2.…leads 2.",
    "drills": "slow-network…slow-disk…isolate…ms Unreachable",
    "checklist": "5 Which failures…crashes: 1…✗ It survives the loss of a zone zone a has 2 of 3…4 of 8 checks pass",
    "client-server": "30 different tickets, and the highest is 30.",
    "rpc": '{"a":5,"b":10}…result: 15',
    "peer-to-peer": "3 of 3 peers",
    "microservices": "up Ann 2 teas paid…(unavailable)…back Ann 2 teas paid",
    "event-driven": "#123 #124 #125 payment…#123 #124 #125 shipping…#123 #124 #125 mail…#123 #124 #125",
    "actors": "B reads 0…B writes 1…B reads 1…B writes 2",
    "edge": "offline 5 3…aboard 5 3 connected again 8 8",
    "cells": "Unreachable visit 2…Unreachable visit 2",
    "tracing": "checkout client…SET node 2…forward…commit node 1…log.sync…replicate…log.sync…replicate…apply node 2",
    "blue-green": "running, 0 %…running, 100 %…done…saw 0 errors",
    "canary": "running, 10 %…rolled back, 0 % (at 10 %, too many errors",
    "chatty": "20 calls 200 ms…pipelined 10 ms…1 call 10 ms",
    "monolith": "#.###.###.## 9…############ 12",
    "dynamo": "unreachable - - value hint hint both are back value value value - -",
    "spanner": "[999, 1001] 2…[30993, 31007] 14",
    "mapreduce": "3 ranges…map line 003…4 keys…be 2 not 1 or 1 to 2",
    "uber": "ann…car-3, 311 m…lee…none car-2",
    "zookeeper": "start ann ann, epoch 1 ann loses power…epoch 2 store-1 loses power…epoch 2",
    "kafka": "bob1 bob2 billing starts with 8…audit starts with 8",
    "stellar": "2 of (a b c) all overlap…2 of (x y) a b ‖ x y",
    "netflix": "well 2…drops calls…a crashes 1 0 100 0 0 0 b crashes too 0 0 0 0 1…rolled back, 0 % (at 25 %, too many",
    "discovery": "0 s 2 …2 s 2 …4 s 1 ",
    "s3": "uploaded - 1…complete a (2 MiB) 2…b (2 MiB) 3…deleted b (2 MiB) 3…over b (2 MiB) 2…FileNotFoundError…right: True",
    "bigtable": "html 3 day 3…html 2 day 2 as of the first day: {'contents:html': 'day 1'}…['org.example.docs', 'org.example.www']",
}
# Architecture → how often a pattern occurs in its output with any seed: the fault has this effect and no other.
EFFECTS = {
    "client-server": (r"After (0\.[5-9]|1\.)", 1),
    "peer-to-peer": (r"have \[(?!15, 15, 15)", 1),
    "microservices": ("unavailable", 1),
    "event-driven": ("  #123 #124 #125 +#123 #124 #125", 3),
    "edge": ("5 +3", 2),
    "cells": ("visit 3", 4),
}


def shows(name, output):
    return re.search(".*?".join(map(re.escape, FIGURES[name].split("…"))), " ".join(output.split()))


@pytest.mark.slow
def test_the_whole_tour_shows_its_figures(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command = typer.main.get_command(app)
    runner = tour.Runner(lambda words: command.main(words, standalone_mode=False))
    page = tour.render_page(CHAPTERS, runner)
    outputs = {name: runner.output(topic) for name, topic in TOPICS.items()}
    wrong = [f"{name}:\n{outputs[name]}" for name in FIGURES if not shows(name, outputs[name])]
    assert not wrong, "\n".join(wrong)
    one, crashed, slow, four, error_count = map(int, outputs["partial-failure"].split()[-5:])
    assert error_count == crashed == 0 < slow < min(one, four)
    waits = list(map(float, re.findall(r"\d\.\d\d", outputs["retries"])))
    assert max(waits[::3]) <= 1 < max(waits[1::3]) <= 2 < max(waits[2::3]) <= 4
    assert [name for name, output in outputs.items() if output.count("\n") >= 39] == []
    assert set(re.findall('href="(.*?)"', page)) == {f"#{name}" for name in (*TOPICS, "contents")}
    assert re.findall('<article id="(.*?)"', page) == list(TOPICS)
    assert not re.search(r"▶|<script|src=|100&idem", page), "diagrams are SVG, text is escaped, nothing is loaded"
    assert list(tmp_path.iterdir()) == []


def test_the_topics_are_complete():
    names = ["all", *CHAPTERS, *(name for chapter in CHAPTERS.values() for name in chapter.topics)]
    assert len(set(names)) == len(names)
    commands = {topic.command for topic in TOPICS.values()}
    assert {TOPICS[name].command for name in FIGURES} == commands
    assert {command.removeprefix("lab ").split()[1] for command in commands} >= set(DEMONSTRATIONS)
    assert [bool(topic.cure) for topic in CHAPTERS["fallacies"].topics.values()] == [True] * 8
    for topic in TOPICS.values():
        assert bool(topic.used) != bool(topic.similar)
        assert (Path(__file__).parents[3] / "docs" / topic.page).is_file()


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [[2], pytest.param(range(3, 13), marks=pytest.mark.long)])
@pytest.mark.parametrize("name", EFFECTS)
def test_an_architecture_contains_its_fault(name, seeds):
    pattern, count = EFFECTS[name]
    for seed in seeds:
        output = demonstrate(name, str(seed))
        assert shows(name, output), f"quorate lab show {name} {seed}\n{output}"
        assert len(re.findall(pattern, output)) == count, f"quorate lab show {name} {seed}\n{output}"


@pytest.mark.parametrize(("typed", "count"), [("\n\nq\n\n", 3), ("\n", 2), ("\n" * 7, 8)])
def test_enter_continues_until_q_or_the_end_of_the_input(typed, count, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    commands = []
    tour.walk(tour.select("fallacies"), tour.Runner(commands.append), Console(), is_interactive=True)
    assert len(commands) == count


def test_the_command_prints_contents_chapters_and_pages(tmp_path):
    def run(*words):
        return CliRunner().invoke(app, ["lab", "tour", *words], catch_exceptions=False).output

    assert set(re.findall(r"[\w-]+", run())) >= {*CHAPTERS, *TOPICS}
    assert shows("vectors", run("clocks"))
    assert "[earliest, latest]" in run("Spanner")
    assert "`[tls]`" in run("secure")
    run("lamport", "--html", str(tmp_path / "tour.html"))
    assert (tmp_path / "tour.html").read_text("utf-8").count("<svg") == 1
    with pytest.raises(UsageError, match="did you mean 'paxos'"):
        run("paxo")
