"""Which messages are due, what their bodies have, and how they travel."""

import asyncio
import http.server
import json
import threading

import pytest

from quorate.base.common.backend import Problem
from quorate.node.process import alert_calls
from quorate.node.server.alerts.bodies import body_of
from quorate.node.server.alerts.ledger import Ledger, Message
from quorate.node.server.config.alerts import Alerts

HOSTILE = Problem('slot "<!channel> @here [pay](http://x)\n$text" is lost', "QuoratePostgresqlSlotLost")


def stale(text):
    return Problem(f"backups: {text}", "QuorateBackupStale", is_of_cluster=True)


def deliver(ledger, now_s, *problems, told_by_peers=()):
    ledger.look(problems, now_s)
    messages = [*ledger.ends(now_s), *ledger.beginnings(now_s, told_by_peers)]
    for message in messages:
        ledger.note_delivery(message)
    return ["end" if message.is_over else len(message.problems) for message in messages]


def test_a_changing_cause_is_told_once_and_another_kind_of_problem_once_more():
    ledger, prune = Ledger({}, 0), stale("old backups were not removed on node 1: denied")
    logs = [stale(f"the log is not archived on node {n % 3}: request {'abcdef'[n]}") for n in range(6)]
    assert [deliver(ledger, 60 * n, log) for n, log in enumerate(logs[:3])] == [[], [1], []]
    assert [deliver(ledger, 60 * n, logs[n], prune) for n in (3, 4, 5)] == [[], [2], []]
    assert [deliver(ledger, now_s) for now_s in (330, 360, 420)] == [[], ["end"], []]


def test_the_same_problem_is_told_again_if_it_reaches_another_node_or_has_another_effect():
    ledger, nodes = Ledger({}, 0), range(1, 7)
    disks = [Problem(f"node {node}: the disk is short of space", "QuorateDiskShort") for node in nodes]
    told = [deliver(ledger, 200 * count + wait_s, *disks[:count]) for count in nodes for wait_s in (0, 60, 120)]
    assert told == [sizes for count in nodes for sizes in ([], [count], [])]

    def lost(effect, *peers):
        return [
            Problem(f"node 1: node {peer} is not reachable", "QuoratePeerUnreachable", effect=effect) for peer in peers
        ]

    ledger, first, both = Ledger({}, 0), lost("writes go on", 5), lost("one more failure stops writes", 4, 5)
    assert [deliver(ledger, now_s, *first) for now_s in (0, 60)] == [[], [1]]
    assert [deliver(ledger, now_s, *both) for now_s in (120, 180, 240)] == [[], [2], []]


def test_a_short_problem_a_note_and_one_that_a_peer_has_told_are_not_told():
    ledger, peer, problem = Ledger({}, 0), Ledger({}, 0), stale("a backup failed")
    note = Problem("it has restarted", is_note=True)
    assert [deliver(ledger, 40 * n, note, *[problem] * (n % 2)) for n in range(6)] == [[]] * 6
    assert [deliver(peer, now_s, problem) for now_s in (0, 60)] == [[], [1]]
    assert deliver(ledger, 900, problem, told_by_peers=[peer.told]) == []
    assert deliver(ledger, 905, problem) == [1]


def test_after_a_restart_only_the_end_is_told():
    problem = stale("a backup failed")
    ledger = Ledger({problem.alert: [problem]}, 0)
    assert [deliver(ledger, 5), deliver(ledger, 10, problem), deliver(ledger, 90, problem)] == [[], [], []]
    assert deliver(ledger, 150) == ["end"]


@pytest.mark.parametrize("template", ["", '{"text": "$text", "cost": "$$1"}'])
def test_text_from_users_stays_text(template):
    body = json.loads(body_of(Message(HOSTILE.alert, [HOSTILE]), cluster="shop", template=template, time_us=0).data)
    assert body["text"].splitlines()[:2] == [
        "shop: QuoratePostgresqlSlotLost (page)",
        'slot "&lt;!channel&gt; @\u200bhere [pay] (http://x) $text" is lost',
    ]


def test_the_end_of_a_problem_resolves_the_same_alert_of_a_receiver():
    messages = [Message(HOSTILE.alert, [HOSTILE], is_over) for is_over in (False, True)]
    first, last = (json.loads(body_of(one, cluster="c", template="", time_us=0).data)["alerts"][0] for one in messages)
    assert (first["status"], last["status"], last["endsAt"][:4]) == ("firing", "resolved", "1970")
    assert first["fingerprint"] == last["fingerprint"]


@pytest.mark.parametrize(
    "fields",
    [
        {"webhook": "file:///secret"},
        {"heartbeat": "https://x/secret one"},
        {"webhook": "http://x:secret"},
        {"body": "$secret"},
        {"body": "5 $"},
        {"heartbeat_every": "1s"},
    ],
)
def test_a_wrong_setting_is_refused_without_its_value(fields):
    with pytest.raises(ValueError, match=next(iter(fields))) as refusal:
        Alerts(**fields)
    assert "secret" not in str(refusal.value)


@pytest.mark.real
@pytest.mark.slow
def test_a_call_has_its_login_and_body_and_no_failure_names_the_url(tmp_path, monkeypatch):
    seen, is_over = [], threading.Event()

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            seen.append((self.headers["Authorization"], self.rfile.read(int(self.headers["Content-Length"]))))
            if self.path == "/slow":
                is_over.wait(30)
            self.send_response(int(self.path[1:].replace("slow", "200")))
            self.send_header("Location", "/200")
            self.end_headers()

    def call(path):
        url = f"http://ann:p%40ss@127.0.0.1:{server.server_port}/{path}"
        asyncio.run(alert_calls.AlertCalls(tmp_path).call(url, ("text/plain", b"hello")))

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        call(204)
        assert seen == [("Basic YW5uOnBAc3M=", b"hello")]
        for status in (302, 500):
            with pytest.raises(OSError, match=f"^the answer has the status {status}$"):
                call(status)
        with monkeypatch.context() as patch, pytest.raises(OSError, match=r"^(no answer within 0.2 s|TimeoutError)$"):
            patch.setattr(alert_calls, "_TIMEOUT_S", 0.2)
            call("slow")
        is_over.set()
        server.shutdown()
    with pytest.raises(OSError, match=r"^Connection refused$"):
        call(204)
