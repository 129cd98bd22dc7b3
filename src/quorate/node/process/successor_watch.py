"""Stops a node whose cluster was restored elsewhere, so that lost machines do not return with the old data.

Two nodes of three that do not reach the third must serve, because that is an ordinary failure. So a node stops only
for evidence, which is a `Succession` that names one of the data directories of its cluster. It has two sources:

- The greeting of whatever answers at the address of a member. Only connections that this node has opened count, and
  TLS checks their other end. So a stranger is not heard, and neither is a copy at other addresses.
- A notice in the repository of its backups. Only `backup restore --stop-old-nodes` writes one.

A starting node asks both before it has a link or a port, and so before it can vote or serve. It waits only briefly,
because a healthy cluster must start without its bucket and without a lost member. A running node goes on asking.

Without that option, the restore may have been a drill on one member of a healthy cluster. So it does not stop a node
that has run with a majority. That node reports the restored cluster as a rival.

The verdict is a file in the data directory, so it also holds while neither source answers. No data is deleted.

    replaced-by-TIME           the node does not start
    replaced-by-TIME.ignored   that restore does not stop the node; an operator has renamed the file, or it is a rival

Limits  Old nodes that reach neither source serve, and so do those of earlier releases. Old nodes that were cut off and
        never stopped serve until their next attempt to connect, or their next look at the repository.
"""

import asyncio
import contextlib
import logging
import math
import ssl
import threading
import time
from concurrent.futures import Future
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

from quorate.base.env import Address
from quorate.base.runtime import replace_file
from quorate.kernel import NodeId
from quorate.kernel.errors import ForeignData, StorageError, UsageError
from quorate.node.process.succession_notices import read_notices
from quorate.node.process.successions import stored_successions
from quorate.node.replication import SUCCESSOR_HELLOS, Hello, Succession, remind
from quorate.node.server import BackupDuty, Backups, Node
from quorate.node.store import NodeInfo
from quorate.postgresql.record import is_majority

log = logging.getLogger("quorate.founding")

_PREFIX: Final = "replaced-by-"
_IGNORED: Final = ".ignored"
_MEMBERS_S_MAX: Final = 2.0
_REPOSITORY_S_MAX: Final = 10.0
# Machines may boot before their network does. They then find each other and the successor within this time.
_ESTABLISHED_AFTER_S: Final = 10.0
_RIVAL_SHOWN_S: Final = 30.0
_DIRECTORY_INTERVAL_S: Final = 5.0
# Each look at a bucket takes a process and a request. So it is frequent only while the cluster may be cut off.
_BUCKET_INTERVAL_S: Final = 3_600.0
_TROUBLED_BUCKET_INTERVAL_S: Final = 60.0
_TIME_S_MAX: Final = 1 << 37


class SuccessorWatch:
    """The watch of a node that has not started yet.

    Raises:
        ForeignData: An earlier run has found a successor.
    """

    def __init__(self, node: Node, directory: Path, tls: ssl.SSLContext | None) -> None:
        self._node, self._directory, self._tls = node, directory, tls
        verdicts = sorted(path.name.removeprefix(_PREFIX) for path in directory.glob(f"{_PREFIX}*"))
        for time_us in filter(str.isdecimal, verdicts):
            raise self._refusal(int(time_us), "")
        self._ignored = {name.removesuffix(_IGNORED) for name in verdicts if name.endswith(_IGNORED)}
        self._has_majority_since = math.inf
        self._is_established = False
        self._rival, self._rival_seen_at = "", -math.inf
        # The look at the repository that is in progress; and when the last one began, and who was the keeper then.
        self._reading: Future[list[Succession]] | None = None
        self._read_at, self._keeper = -math.inf, 0
        self._has_read_failed = False
        node.before_joining = self._ask_before_joining
        node.links.on_answer = self._on_answer
        node.on_look.append(self._look)
        node.on_info.append(self._describe)

    async def _ask_before_joining(self) -> None:
        """Raise ForeignData if there is a successor."""
        node = self._node
        node.links.successions = partial(stored_successions, node)  # only now is the state open
        if node.links.origin().cluster_id is None:  # an empty directory has nothing old to serve
            return
        running = await self._running_peers()
        # A majority that runs has read the repository itself, and serves whatever this node does.
        if not node.failed.done() and not is_majority(running, node.first.configuration.voters):
            deadline = time.monotonic() + _REPOSITORY_S_MAX
            self._follow_repository()
            while self._reading is not None and time.monotonic() < deadline:
                await asyncio.sleep(0.01)
                self._follow_repository()
        if node.failed.done():
            raise node.failed.result()

    async def _running_peers(self) -> list[NodeId]:
        """Read the greeting at the address of each peer, and return those that belong to this cluster."""
        node, running = self._node, []

        def note(hello: Hello) -> bool:
            if hello.origin.cluster_id == node.links.origin().cluster_id:
                running.append(hello.node)
            return False

        addresses = [address for peer, address in node.members.addresses().items() if peer != node.config.node]
        if addresses and node.config.listen.peer:
            greetings = [remind(node.links, address, self._tls, note) for address in addresses]
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_MEMBERS_S_MAX):
                    await asyncio.gather(*greetings)
        return running

    def _on_answer(self, address: Address, payload: bytes) -> None:
        for succession in SUCCESSOR_HELLOS.decode(payload).successions:
            self._judge(succession, f"it answers at {address}")

    def _look(self) -> None:
        node, now = self._node, time.monotonic()
        voters = node.first.configuration.voters
        if is_majority([node.config.node_id, *filter(node.links.is_up, voters)], voters):
            self._has_majority_since = min(self._has_majority_since, now)
        else:
            self._has_majority_since = math.inf
        if now - self._has_majority_since >= _ESTABLISHED_AFTER_S:
            self._is_established = True
        self._follow_repository()

    def _follow_repository(self) -> None:
        """Judge the notices that have arrived, or begin to read them if that is due."""
        settings = self._node.config.backups
        if self._reading is None:
            if settings.repository and self._is_read_due(settings):
                self._reading, self._read_at, self._keeper = (
                    _begin_reading(settings),
                    time.monotonic(),
                    self._keeper_now(),
                )
        elif self._reading.done():
            reading, self._reading = self._reading, None
            try:
                notices = reading.result()
            except (OSError, UsageError) as cause:
                if not self._has_read_failed:
                    log.warning("cannot ask %s whether this cluster was replaced: %s", settings.repository, cause)
                self._has_read_failed = True
                return
            self._has_read_failed = False
            for succession in notices:
                self._judge(succession, f"see replaced/{succession.time_us} in {settings.repository}")

    def _is_read_due(self, settings: Backups) -> bool:
        node, age_s = self._node, time.monotonic() - self._read_at
        if "://" not in settings.repository:
            return age_s >= _DIRECTORY_INTERVAL_S
        if age_s < _TROUBLED_BUCKET_INTERVAL_S:
            return False
        lacks_peer = not all(map(node.links.is_up, node.members.peers()))
        # While no node reaches the bucket, they pass the duty around.
        has_new_keeper = self._keeper_now() != self._keeper
        return self._has_read_failed or lacks_peer or has_new_keeper or age_s >= _BUCKET_INTERVAL_S

    def _keeper_now(self) -> int:
        return BackupDuty(self._node.members, lambda: self._node.config.backups).keeper

    def _judge(self, succession: Succession, evidence: str) -> None:
        node, origin = self._node, self._node.links.origin()
        own = {origin.cluster_id, node.links.directory, *origin.directories.values()}
        if node.failed.done() or own.isdisjoint(succession.directories):
            return
        is_ignored = str(succession.time_us) in self._ignored
        if not is_ignored and (succession.is_declared or not self._is_established):
            refusal = self._refusal(succession.time_us, f" ({evidence})")
            node.fail(refusal)
            _store(self._verdict(succession.time_us), str(refusal))
        elif not succession.is_declared:
            self._rival_seen_at = time.monotonic()
            self._rival = (
                f"a cluster that was restored from this one runs in the place of a member ({evidence}). An application "
                "that lists both uses two different databases; stop one of the clusters"
            )
            if not is_ignored:  # otherwise a rolling restart would stop the cluster
                log.error("%s", self._rival)
                self._ignored.add(str(succession.time_us))
                _store(self._verdict(succession.time_us).with_suffix(_IGNORED), self._rival)

    def _verdict(self, time_us: int) -> Path:
        return self._directory / f"{_PREFIX}{time_us}"

    def _refusal(self, time_us: int, evidence: str) -> ForeignData:
        date, verdict = datetime.fromtimestamp(min(time_us // 1_000_000, _TIME_S_MAX), UTC), self._verdict(time_us)
        return ForeignData(
            f"a cluster that was restored at {date:%Y-%m-%dT%H:%M:%SZ} has replaced this one{evidence}. "
            "So this node does not serve its old data. Disable it, and move its data directory away. To return to the "
            f"old cluster instead, stop the restored one, and run: mv {verdict} {verdict}{_IGNORED}"
        )

    def _describe(self, info: NodeInfo) -> None:
        if time.monotonic() - self._rival_seen_at < _RIVAL_SHOWN_S:
            info.repairs.append(self._rival)


def _store(verdict: Path, text: str) -> None:
    try:
        replace_file(verdict, f"{text}\n".encode())
    except StorageError as cause:
        log.warning("%s. The next start of this node decides again", cause)


def _begin_reading(settings: Backups) -> Future[list[Succession]]:
    """Use no pool, because a hanging file system must not keep the node from stopping."""
    reading: Future[list[Succession]] = Future()

    def read() -> None:
        try:
            reading.set_result(read_notices(settings))
        except Exception as cause:  # noqa: BLE001  (the future raises it)
            reading.set_exception(cause)

    threading.Thread(target=read, name="read notices", daemon=True).start()
    return reading
