"""A node gives its supervisor no view until it has a majority and has caught up, which may take any time."""

import socket
import subprocess
import sys
import threading

import pytest

from quorate.postgresql import channel
from quorate.postgresql.record import Record
from quorate.postgresql.supervisor.node_link import Seen
from quorate.postgresql.supervisor.supervisor import _wait_for_record

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_supervisor_without_a_view_is_not_silent(tmp_path):
    """The node kills a silent supervisor, and reports that as a failure."""
    unused = dict.fromkeys(("listen", "server", "host", "programs", "app_password", "certificate", "key"), "")
    numbers = {"session_count_max": 1, "suspect_after_s": 1, "free_bytes_min": 0}
    setup = channel.Setup(node=1, home=str(tmp_path), authority="", settings={}, **unused, **numbers)
    own, other = socket.socketpair()
    own.settimeout(30)
    command = [sys.executable, "-P", "-m", "quorate.postgresql.supervisor"]
    with other, subprocess.Popen(command, stdin=other.fileno()) as child, own, own.makefile("rb") as messages:
        own.sendall(channel.framed(setup))

        assert [channel.read_message(messages) for _ in range(2)] == [channel.Waiting()] * 2

        own.sendall(channel.framed(channel.Stop()))
        assert child.wait(30) == 0


class LateLink:
    """Its first view arrives, in another thread, after some looks of the supervisor."""

    def __init__(self, view, look_count):
        self._views = iter([Seen()] * look_count)
        self._last = view
        self.is_stopping, self.has_news, self.puts = False, threading.Event(), []

    @property
    def seen(self):
        self.has_news.set()
        return next(self._views, self._last)

    def send(self, _message):
        pass

    def put(self, record, version):
        self.puts.append((record, version))


@pytest.mark.parametrize("look_count", range(5))
def test_a_supervisor_that_starts_never_replaces_the_record_of_a_running_cluster(look_count):
    record = Record(secret="secret", has_served=True)
    link = LateLink(Seen(record, version=7), look_count)

    assert _wait_for_record(link) == record
    assert link.puts == []
