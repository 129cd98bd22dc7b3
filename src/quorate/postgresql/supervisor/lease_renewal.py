"""Asks the standbys of a primary whether they still follow it, and gives the port the lease that `lease.py` derives.

The question goes to the standby's server, so that a standby of any release answers it.

A standby that already follows a later epoch also shows that this primary is deposed. Its node may not learn that from
the record, for example while its disk hangs, and its sessions would then wait until the limits of the port end them.
"""

import math
import threading
import time
from collections.abc import Callable
from typing import Final

from quorate.base.system.operating_system import LEASE_CLOCK_ID
from quorate.postgresql.channel import LEASE_S, Lease
from quorate.postgresql.health import limits
from quorate.postgresql.lease import Progress, lease_start
from quorate.postgresql.record import Record
from quorate.postgresql.session import Session, SqlFailed, quoted_text
from quorate.postgresql.steps import Leading
from quorate.postgresql.supervisor.instance import Instance

_INTERVAL_S: Final = LEASE_S / 4
# Before a member votes, its fence deletes the file with the epoch's password, and ends the receiver. The file is also
# asked for, because a receiver that was killed keeps its row for as long as the postmaster is frozen.
_QUESTION: Final = """SELECT written_lsn || ' ' || flushed_lsn FROM pg_stat_wal_receiver
WHERE status = 'streaming' AND strpos(conninfo || ' ', {name}) > 0
  AND (pg_stat_file(regexp_replace(current_setting('hba_file'), '[^/]*$', {passfile}), true)).size IS NOT NULL"""
_EPOCH_OF_STANDBY: Final = """SELECT coalesce(max(substring(name FROM '^passfile-([0-9]+)$')::bigint), 0)
FROM pg_ls_dir(regexp_replace(current_setting('hba_file'), '[^/]*$', '')) AS name"""


class LeaseRenewal:
    """It has a thread for each standby, so that a silent one delays no other.

    Args:
        last_record: returns the record as the supervisor knows it.
        send: gives a message to the port.
        on_deposed: is called with the epoch that has ended.
    """

    def __init__(
        self,
        instance: Instance,
        last_record: Callable[[], Record | None],
        send: Callable[[Lease], None],
        on_deposed: Callable[[int], None],
    ) -> None:
        self._instance, self._last_record, self._send, self._on_deposed = instance, last_record, send, on_deposed
        self._node = instance.setup.node
        self._lock = threading.Lock()
        self._role: Leading | None = None
        # All of these belong to the epoch of the role.
        self._askers: dict[int, threading.Thread] = {}
        self._granted: dict[int, float] = {}
        self._sent_start = -math.inf

    def follow(self, role: Leading | None) -> None:
        """Handle a new role of this node. No lease is derived from a former role after this has returned."""
        with self._lock:
            if role is None or self._role is None or role.epoch != self._role.epoch:
                self._askers, self._granted, self._sent_start = {}, {}, -math.inf
            self._role = role
            if role is None or not role.members:  # the list is being replaced
                return
            self._askers = {node: asker for node, asker in self._askers.items() if node in role.members}
            for node in role.members:
                if node != self._node and node not in self._askers:
                    self._askers[node] = threading.Thread(
                        target=self._run, args=[node, role.epoch], name="lease", daemon=True
                    )
                    self._askers[node].start()

    def _is_asker_of(self, node: int) -> bool:
        return self._askers.get(node) is threading.current_thread()

    def _run(self, node: int, epoch: int) -> None:
        while self._is_asker_of(node):
            # After a restore or an adoption, a member may not have registered yet.
            if (record := self._last_record()) is not None and record.epoch == epoch and node in record.nodes:
                self._keep_asking(node, record)
            time.sleep(limits.RETRY_S)

    def _keep_asking(self, node: int, record: Record) -> None:
        """Return when the standby does not answer. Its commits still renew the lease, if they are quick."""
        question = _QUESTION.format(
            name=quoted_text(f" application_name={record.standby_name(node)} "),
            passfile=quoted_text(self._instance.logins.passfile(record.epoch).name),
        )
        progress = Progress()
        with Session(self._instance.logins.at(record, node=node), limits.STATEMENT_S) as session:
            while self._is_asker_of(node):
                asked_at = time.clock_gettime(LEASE_CLOCK_ID)
                try:
                    position = session.value(question)
                    if not position and int(session.value(_EPOCH_OF_STANDBY)) > record.epoch:
                        self._on_deposed(record.epoch)
                except SqlFailed:
                    return
                if position and progress.is_advancing(position, asked_at):
                    self._note_grant(node, asked_at)
                time.sleep(max(0.0, asked_at + _INTERVAL_S - time.clock_gettime(LEASE_CLOCK_ID)))

    def _note_grant(self, node: int, asked_at: float) -> None:
        with self._lock:
            if self._role is None or not self._is_asker_of(node):
                return
            self._granted[node] = asked_at
            lease = Lease(self._role.epoch, lease_start(self._node, self._role.members, self._granted))
            if lease.begun_at <= self._sent_start:
                return
            self._sent_start = lease.begun_at
        self._send(lease)
