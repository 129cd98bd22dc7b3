"""Which host an application tries first, after what the ports have told it."""

import asyncio
import contextlib
import os
import socket
from types import SimpleNamespace

import pytest

from quorate.postgresql import host_order
from quorate.postgresql.host_order import detour_s, order_of
from quorate.services.tickets import SourceError, links

HOSTS = {"host": "db1,db2,db3", "port": "5432,5432,5432"}
NAME = {"host": "db", "port": "5432"}


@pytest.fixture
def network(monkeypatch):
    """The hosts that this machine cannot reach, and those that it has probed."""
    network = SimpleNamespace(cut=set(), probed=[], now_s=0, asked=[])
    network.names = {"db": ["192.0.2.1", "192.0.2.2", "192.0.2.3"], "db3": ["192.0.2.3"]}

    def look_up(host, *_args, **_options):
        network.asked.append(host)
        if host not in network.names:
            raise socket.gaierror
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (address, 0)) for address in network.names[host]]

    def connect(address, _timeout_s):
        network.probed.append(address[0])
        if address[0] in network.cut:
            raise TimeoutError
        return contextlib.ExitStack()

    monkeypatch.setattr(host_order, "_orders", {})
    monkeypatch.setattr(host_order, "time", SimpleNamespace(monotonic=lambda: network.now_s))
    monkeypatch.setattr(socket, "create_connection", connect)
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return network


def after(parameters, *lesson):
    order = order_of(parameters)
    order.learn(*lesson)
    return parameters | order.changes_to(parameters)


def test_the_primary_comes_first_and_a_host_that_was_passed_comes_last(network):
    assert after(HOSTS, "db2", 5432, "DB3:5432") == {"host": "db3,db2,db1", "port": "5432,5432,5432"}
    assert after(HOSTS, "db3", 5432, "db3:5432")["host"] == "db3,db2,db1"
    assert network.probed == ["db3"]


def test_a_lost_machine_is_passed_before_a_connection_waits_for_it(network):
    def first_host():
        order.check()
        return order.known()[0].host

    (order := order_of(HOSTS)).check()
    assert network.probed == [], "these may be other servers than ports"
    order.learn("db1", 5432, "db1:5432")
    network.now_s += 1
    assert (first_host(), first_host(), network.probed) == ("db1", "db1", ["db1"])

    network.cut.add("db1")
    network.now_s += 1
    assert first_host() == "db2"

    network.cut |= {"db2", "db3"}
    network.now_s += 1
    assert first_host() == "db2"

    network.cut.clear()
    assert after(HOSTS, "db2", 5432, "db1:5432")["host"] == "db1,db2,db3"


def test_ports_and_addresses_move_with_their_hosts(network):
    given = {"host": "a,a,b", "port": "1,2,", "hostaddr": "192.0.2.1,192.0.2.1,192.0.2.2"}

    assert after(given, "a", 1, "192.0.2.2:5432") == {
        "host": "b,a,a",
        "port": ",1,2",
        "hostaddr": "192.0.2.2,192.0.2.1,192.0.2.1",
    }


@pytest.mark.parametrize("primary", ["elsewhere:5432", "db3:6432", "nonsense"])
def test_a_primary_that_is_not_configured_is_never_tried(network, primary):
    assert after(HOSTS, "db2", 5432, primary)["host"] == "db2,db3,db1"
    assert network.probed == []


def test_another_kind_of_server_keeps_each_configured_order(network):
    for parameters in (HOSTS, HOSTS | {"host": "db3,db2,db1"}):
        assert after(parameters, "db2", 5432, None) == parameters


def test_a_primary_that_only_the_other_ports_reach_is_probed_once_a_minute(network):
    network.cut.add("db1")
    for _ in range(3):
        assert after(HOSTS, "db2", 5432, "db1:5432")["host"] == "db2,db3,db1"
    assert network.probed == ["db1"]

    network.cut.clear()
    network.now_s += 61
    assert after(HOSTS, "db2", 5432, "db1:5432")["host"] == "db1,db2,db3"


def test_with_one_name_the_address_of_the_primary_comes_first_and_the_name_last(network):
    changed = after(NAME, "db", 5432, "db3:5432", "192.0.2.2")

    assert changed == {"host": "db,db,db", "port": "5432", "hostaddr": "192.0.2.3,192.0.2.2,"}
    assert order_of(changed) is order_of(NAME)
    assert [one.hostaddr for one in order_of(NAME).known()] == ["192.0.2.3", "192.0.2.2", "192.0.2.1"]


def test_a_primary_whose_own_name_is_unknown_leaves_the_address_first_that_has_answered(network):
    assert after(NAME, "db", 5432, "inside:5432", "192.0.2.2")["hostaddr"] == "192.0.2.2,192.0.2.3,"


def test_an_address_that_leaves_the_name_is_given_up_even_if_it_answers(network):
    """It may be a machine that has returned with the data from before a restore."""
    changed = after(NAME, "db", 5432, "db3:5432", "192.0.2.3")
    network.names["db"], network.asked = ["192.0.2.4"], []
    assert after(changed, "db", 5432, "db3:5432", "192.0.2.3") == changed
    assert network.asked == []

    network.now_s += 6
    assert after(changed, "db", 5432, "db3:5432", "192.0.2.3")["hostaddr"] == "192.0.2.4,192.0.2.4,"


def test_the_addresses_outlast_the_name_server(network):
    changed = after(NAME, "db", 5432, "db3:5432", "192.0.2.3")
    network.names.clear()

    assert after(changed, "db", 5432, "db1:5432", "192.0.2.1")["hostaddr"] == "192.0.2.1,192.0.2.2,"


@pytest.mark.parametrize(("host", "primary", "asked"), [("db", None, []), ("db3", "db3:5432", ["db3"])])
def test_the_name_of_another_kind_of_server_or_of_one_machine_stays(network, host, primary, asked):
    assert after({"host": host}, host, 5432, primary, "192.0.2.3") == {"host": host}
    assert network.asked == asked


@pytest.mark.parametrize(
    "parameters",
    [
        {},
        {"host": "192.0.2.1"},
        {"host": "localhost"},
        {"host": "/run"},
        {"host": "db", "hostaddr": "192.0.2.1"},
        {"host": "a,a"},
        {"host": "a,b", "port": "1,2,3"},
        HOSTS | {"load_balance_hosts": "random"},
    ],
)
def test_there_is_no_order_without_a_choice(parameters):
    assert order_of(parameters) is None


@pytest.mark.real
@pytest.mark.filterwarnings("ignore:.*fork")
def test_what_a_forked_child_learns_outlives_it(network):
    order = order_of(HOSTS)
    if (child := os.fork()) == 0:
        try:
            order.learn("db2", 5432, "db2:5432")
        finally:
            os._exit(0)
    os.waitpid(child, 0)

    assert order.changes_to(HOSTS) == {"host": "db2,db3,db1"}


def test_only_a_statement_that_connects_gets_the_time_to_pass_a_lost_host(monkeypatch):
    class SlowLink:
        async def fetch(self, *_statement, schema):
            await asyncio.sleep(0.03)
            return [[1]]

        async def close(self):
            pass

    async def main():
        source = SimpleNamespace(new_link=SlowLink, title="it", detour_s=detour_s(HOSTS | {"connect_timeout": 30}))
        link = links.LimitedLink(source)
        assert await link.fetch("first") == [[1]]
        with pytest.raises(SourceError, match="has not answered"):
            await link.fetch("second")
        assert await link.fetch("third") == [[1]]

    monkeypatch.setattr(links, "_LIMIT_S", 0)
    asyncio.run(main())
    assert detour_s({"host": "192.0.2.1", "connect_timeout": 30}) == 0
    assert detour_s(NAME | {"connect_timeout": 30}) == 30
