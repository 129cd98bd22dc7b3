"""A node that starts while the name server is down finds its peers, and a copy of its directory does not."""

import asyncio
import socket

import pytest

from quorate.base.env import Address
from quorate.base.runtime import Resolver, resolver
from quorate.node.process.member_addresses import MemberAddresses

pytestmark = pytest.mark.real

FORMAT_1 = '{"format":1,"hosts":{"db2":{"addresses":["127.0.0.2"],"source":"127.0.0.1"}}}'


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Return what a new process would connect to, given the address or the error that the name server has for it."""

    def run(answer, host="db2"):
        async def getaddrinfo(*_args, **_hints):
            if isinstance(answer, int):
                raise socket.gaierror(answer, "no answer")
            return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (answer, 0))]

        async def main():
            asyncio.get_running_loop().getaddrinfo = getaddrinfo
            addresses = MemberAddresses(tmp_path, lambda: [Address("127.0.0.1", 7380), Address(host, 7380)])
            await addresses.refresh()
            try:
                used = await Resolver().addresses(host)
            except socket.gaierror:
                used = None
            assert addresses.known.get(host) == Resolver().last_addresses([host]).get(host) == used
            return used

        monkeypatch.setattr(resolver._known, "names", {})
        return asyncio.run(main())

    return run


def test_the_last_answer_outlasts_each_restart_without_a_name_server(start):
    assert start("127.0.0.2") == ["127.0.0.2"]
    assert start("127.0.0.3") == ["127.0.0.3"]

    assert [start(socket.EAI_AGAIN) for _ in range(2)] == [["127.0.0.3"]] * 2


def test_a_name_that_is_said_not_to_exist_is_forgotten(start):
    start("127.0.0.2")

    assert start(socket.EAI_NONAME) is None
    assert start(socket.EAI_AGAIN) is None


def test_a_copy_of_the_directory_on_another_machine_does_not_use_the_addresses(start, tmp_path):
    (tmp_path / "addresses.json").write_text(elsewhere := FORMAT_1.replace("127.0.0.1", "127.0.0.9"))

    assert start(socket.EAI_AGAIN) is None
    assert (tmp_path / "addresses.json").read_text() == elsewhere, "its network may only be late"


@pytest.mark.parametrize(
    ("text", "used"), [(FORMAT_1, ["127.0.0.2"]), (FORMAT_1[:30], None), (FORMAT_1.replace(":1,", ":2,"), None)]
)
def test_only_a_whole_file_of_format_1_counts_and_no_other_stops_the_node(start, tmp_path, text, used):
    (tmp_path / "addresses.json").write_text(text)

    assert start(socket.EAI_AGAIN) == used
    assert start("127.0.0.3") == start(socket.EAI_AGAIN) == ["127.0.0.3"]


def test_a_file_that_cannot_be_written_is_only_reported(start, tmp_path, caplog):
    (tmp_path / "addresses.json").mkdir()

    assert start("127.0.0.2") == ["127.0.0.2"]
    assert "will need the name server for its next start" in caplog.text
