"""etcdctl and Patroni, unchanged, on three Quorate processes."""

import asyncio
import contextlib
import json
import shlex
import subprocess
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from quorate.kernel import NodeId
from quorate.kernel.errors import OperationError
from quorate.lab.bench.comparison import start_cluster
from quorate.lab.processes import program
from quorate.lab.systems.base import SIGNALS
from quorate.lab.systems.etcd import EtcdPortSystem
from quorate.lab.systems.patroni import PatroniSystem
from tests.contract.conftest import run_system  # noqa: F401

pytestmark = [pytest.mark.real, pytest.mark.long]

# Arguments, and a part of the output.
SESSION = [
    ("put app/a 1", "OK"),
    ("put app/a 2 --prev-kv", "OK app/a 1"),
    ("put app/b 3", "OK"),
    ("get app/ --prefix --sort-by MODIFY --order DESCEND --limit 1", "app/b 3"),
    ("get app/a --rev 2", "app/a 1"),
    ("get app/a -w fields", '"CreateRevision" : 2 "ModRevision" : 3 "Version" : 2'),
    ("del app/b --prev-kv", "1 app/b 3"),
    ("compaction 3", "compacted revision 3"),
    ("get app/a --rev 2", "required revision has been compacted"),
    ("watch app/a --rev 2", "required revision has been compacted"),
    ("put leased 1 --lease {lease}", "OK"),
    ("lease keep-alive --once {lease}", "keepalived with TTL(600)"),
    ("lease timetolive --keys {lease}", "attached keys([leased])"),
    ("lease list", "found 1 leases"),
    ("lease revoke {lease}", "revoked"),
    ("lease timetolive {lease}", "already expired"),
    ("lock job echo locked", "locked"),
    ("member list", "3, started, node-3, quorate://"),
    ("endpoint status", "true, false"),
    ("endpoint health", "is healthy"),
    ("member remove 1", "does not implement"),
    ("user add root:secret", "User root created"),
    ("user add app:secret", "User app created"),
    ("role add reader", "Role reader created"),
    ("role grant-permission reader read app/ --prefix", "updated"),
    ("role get reader", "KV Read: [app/, app0) (prefix app/)"),
    ("user grant-role app reader", "granted"),
    ("auth enable", "Authentication Enabled"),
    ("get app/a", "user name is empty"),
    ("--user app:wrong get app/a", "authentication failed"),
    ("--user app:secret get app/a", "app/a 2"),
    ("--user app:secret put app/a 3", "permission denied"),
    ("--user root:secret auth disable", "Authentication Disabled"),
]


class Etcdctl:
    def __init__(self, system: EtcdPortSystem) -> None:
        endpoints = ",".join(str(system.door(NodeId(node))) for node in (1, 2, 3))
        timeouts = ["--dial-timeout=120s", "--command-timeout=120s"]
        self._command = [program("etcdctl", package="etcd-client"), "--endpoints", endpoints, *timeouts]

    @contextlib.contextmanager
    def started(self, line: str, stderr: int | None = None) -> Iterator[Any]:
        command, pipe = [*self._command, *shlex.split(line)], subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=stderr, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, line: str, text: str = "") -> str:
        with self.started(line, subprocess.STDOUT) as process:
            return " ".join(process.communicate(text, 120)[0].split())


async def lines(process: Any, count: int) -> list[str]:
    return [(await asyncio.wait_for(asyncio.to_thread(process.stdout.readline), 120)).strip() for _ in range(count)]


async def until(condition: Callable[[], Awaitable[Any]]) -> Any:
    async with asyncio.timeout(120):
        while True:
            with contextlib.suppress(OperationError):
                if found := await condition():
                    return found
            await asyncio.sleep(0.5)


async def leader_of(system: Any, *, other_than: NodeId | None = None) -> NodeId:
    async def leader() -> NodeId | None:
        return node if (node := (await system.leader()).node) != other_than else None

    return await until(leader)


def test_etcdctl() -> None:
    async def main() -> None:
        async with contextlib.AsyncExitStack() as stack:
            system = await start_cluster("quorate", stack, EtcdPortSystem())
            etcdctl = Etcdctl(system)
            lease = etcdctl.run("lease grant 600").split()[1]
            for line, expected in SESSION:
                assert expected in etcdctl.run(line.format(lease=lease)), line
            assert etcdctl.run("txn", 'value("app/a") = "2"\n\nput t 1\nget t\n\ndel t\n\n') == "SUCCESS OK t 1"
            assert etcdctl.run("put big", "x" * 1_500_000) == "OK"
            assert etcdctl.run("get big") == "big " + "x" * 1_500_000

            watch = stack.enter_context(etcdctl.started("watch app/ --prefix --rev 4"))
            assert await lines(watch, 6) == ["PUT", "app/b", "3", "DELETE", "app/b", ""]
            for node in map(NodeId, (1, 2, 3)):  # the watch survives a rolling restart
                await system.stop(node, "terminate")
                while system._children.is_running(node):
                    await asyncio.sleep(0.2)
                await system.start(node)
                while "unhealthy" in etcdctl.run("endpoint health"):
                    await asyncio.sleep(0.2)
            first = stack.enter_context(etcdctl.started("elect boss first"))
            assert (await lines(first, 2))[1] == "first"
            second = stack.enter_context(etcdctl.started("elect boss second"))
            while json.loads(etcdctl.run("get boss --prefix -w json"))["count"] < 2:
                await asyncio.sleep(0.2)
            await system.stop(killed := await leader_of(system), "crash")
            await leader_of(system, other_than=killed)
            etcdctl.run("put app/c 4")
            assert await lines(watch, 3) == ["PUT", "app/c", "4"]
            first.terminate()
            assert (await lines(second, 2))[1] == "second"

    asyncio.run(main())


def test_patroni_fails_postgresql_over_also_while_the_leader_of_quorate_is_killed(run_system: Any) -> None:  # noqa: F811
    async def main() -> None:
        quorate = EtcdPortSystem()
        patroni = PatroniSystem(etcd=quorate, timeout_s=10)
        async with run_system(patroni, 3):
            client, etcdctl = patroni.client(0), Etcdctl(quorate)

            async def has_standby() -> bool:
                text = await asyncio.to_thread(etcdctl.run, "get /service/trial/sync")
                return f'"leader":"node{await leader_of(patroni)}"' in text and '"sync_standby":"node' in text

            async def leads_both() -> NodeId | None:
                primary, leader = await leader_of(patroni), await leader_of(quorate)
                await quorate.administer(leader, "QUORATE.TRANSFER", primary)
                return primary if primary == leader else None

            for kills_quorate in (False, True):
                await until(has_standby)
                total = await until(lambda: client.increment("counter"))
                primary = await until(leads_both)
                if kills_quorate:
                    await patroni.stop(primary, "crash")
                else:
                    patroni._children.send(primary, SIGNALS["crash"])
                await leader_of(patroni, other_than=primary)
                await patroni.start(primary)
                assert await until(lambda: client.increment("counter")) > total
            await client.close()

    asyncio.run(main())
