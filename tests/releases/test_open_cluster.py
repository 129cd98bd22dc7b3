"""A cluster of the previous release that serves the network without a password is upgraded once it declares that."""

import asyncio
import contextlib
import signal
import sys

import pytest

import quorate
from quorate.client import Rollout
from quorate.kernel import seconds
from quorate.kernel.errors import Refused
from quorate.lab.processes import Children
from tests.contract.supervisor.network import host_of, own_network
from tests.releases.trees import PREVIOUS, ROOT, environment_of, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]

NODES = (1, 2, 3)
LINE = "trusted_network = true"


def test_a_rollout_stops_no_node_until_each_file_has_the_line(tmp_path):
    def write(node, first_line):
        lines = [first_line, f"node = {node}", f'data = "{tmp_path}/{node}"', 'admin_password = "secret"']
        lines.append(f'listen = {{ peer = "{host}:710{node}", redis = "{host}:638{node}", http = "" }}')
        lines += [f'peers.{one} = "{host}:710{one}"\nredis.{one} = "{host}:638{one}"' for one in NODES]
        (tmp_path / f"{node}.toml").write_text("\n".join(lines))

    def start(node, tree):
        command = [sys.executable, "-m", "quorate", "serve", "--config", str(tmp_path / f"{node}.toml")]
        children.start(node, command, log=tmp_path / f"{node}.log", environment=environment_of(tree))

    async def restart(node, _address):
        restarted.append(node)
        children.send(node, signal.SIGKILL)
        start(node, ROOT)

    async def main():
        async with quorate.connect(f"quorate://{host}:6381", user="admin", password="secret", timeout=60) as db:
            await db.put("order", "paid")
            rollout = Rollout(db.executor, print, seconds(60))
            write(1, LINE)
            write(2, LINE)
            with pytest.raises(Refused, match=f"node 3: .*set `password`.*set .tls.*{LINE}$") as refusal:
                await rollout.restart(restart)
            assert (restarted, str(refusal.value).count(LINE)) == ([], 1)
            write(3, LINE)
            await rollout.restart(restart)
            assert (sorted(restarted), await db.get("order")) == ([1, 2, 3], b"paid")
            write(2, "")
            with pytest.raises(Refused, match=f"node 2: .*{LINE}$"):
                await rollout.restart(restart)
            assert len(restarted) == 3

    host, restarted, previous = host_of(100), [], source_tree(PREVIOUS)
    with own_network(), contextlib.closing(Children()) as children:
        for node in NODES:
            write(node, "")
            start(node, previous)
        asyncio.run(main())
