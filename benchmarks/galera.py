"""Transfers on three nodes of MariaDB with Galera. All clients use one node, which avoids failed certifications.

Each node syncs its commits, but a commit is acknowledged when it is on one disk and in the memory of the others.
"""

import asyncio
import contextlib
import importlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from quorate.kernel import NodeId
from quorate.lab.processes import Children, free_address, program

_UPDATE = "UPDATE accounts SET balance = IF(id = %s, %s, %s) WHERE id IN (%s, %s)"


async def _start(stack: contextlib.AsyncExitStack, driver: Any) -> int:
    """Start the cluster; return the port of one node."""
    user = "mysql" if os.geteuid() == 0 else None
    home, children = Path(stack.enter_context(tempfile.TemporaryDirectory())), Children(user=user, with_families=True)
    stack.callback(children.close)
    install = [program("mariadb-install-db", package="mariadb-server"), "--no-defaults", f"--datadir={home / 'empty'}"]
    await asyncio.to_thread(
        subprocess.run, [*install, "--auth-root-authentication-method=normal"], check=True, capture_output=True
    )
    peers: list[str] = []
    for node in map(NodeId, (1, 2, 3)):
        data, port, peer = shutil.copytree(home / "empty", home / str(node)), free_address().port, free_address()
        command = [
            program("mariadbd", package="mariadb-server"),
            "--no-defaults",
            f"--datadir={data}",
            f"--socket={data}/s",
        ]
        command += ["--bind-address=127.0.0.1", f"--port={port}", "--binlog-format=ROW", "--wsrep-on"]
        command += [
            "--wsrep-provider=/usr/lib/galera/libgalera_smm.so",
            f"--wsrep-sst-receive-address={free_address()}",
        ]
        command += [f"--wsrep-cluster-address=gcomm://{','.join(peers)}", f"--wsrep-node-address={peer}"]
        command += [f"--wsrep-provider-options=gmcast.listen_addr=tcp://{peer};ist.recv_addr={free_address()}"]
        for path in (home, data, *data.rglob("*")) if user else ():
            shutil.chown(path, "mysql")
        children.start(node, [*command, "--wsrep-slave-threads=4"], log=home / f"{node}.log")
        peers.append(str(peer))
        async with asyncio.timeout(60):
            while True:
                assert children.is_running(node), children.trouble()
                with contextlib.suppress(driver.errors.Error):
                    async with driver.connect(host="127.0.0.1", port=port, user="root") as connection:
                        await connection.query("SELECT count(*) FROM mysql.user")  # refused until it has joined
                    break
                await asyncio.sleep(0.5)
    return port


async def galera_transfer(
    stack: contextlib.AsyncExitStack, *, client_count: int, account_count: int
) -> Callable[[int, int, int], Awaitable[None]]:
    """Return a transfer, given the number of a client and two accounts."""
    driver = importlib.import_module("asyncmy")
    port, cursors = await _start(stack, driver), []
    for _ in range(client_count):
        connection = await driver.connect(host="127.0.0.1", port=port, user="root", database="test")
        stack.callback(connection.close)
        cursors.append(connection.cursor())
    await cursors[0].execute("SHOW STATUS LIKE 'wsrep_cluster_size'")
    assert (await cursors[0].fetchone())[1] == "3", "all nodes have joined"
    await cursors[0].execute("CREATE TABLE accounts (id int PRIMARY KEY, balance int)")
    await cursors[0].executemany("INSERT INTO accounts VALUES (%s, %s)", [(one, 0) for one in range(account_count)])
    await cursors[0].execute("COMMIT")

    async def transfer(client: int, source: int, target: int) -> None:
        cursor = cursors[client]
        await cursor.execute("SELECT * FROM accounts WHERE id IN (%s, %s) FOR UPDATE", (source, target))
        old = dict(await cursor.fetchall())
        await cursor.execute(_UPDATE, (source, old[source] - 1, old[target] + 1, source, target))
        await cursor.execute("COMMIT")

    return transfer
