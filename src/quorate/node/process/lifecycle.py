"""Lifecycle: what signals and administrators can ask of a node process: to reload, to restart, to stop."""

import asyncio
import logging
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from quorate.base.runtime import Certificates, report_ready
from quorate.kernel.errors import ConfigError, Refused, StorageError
from quorate.node.process.alert_calls import AlertCalls
from quorate.node.process.backup_process import take_backups
from quorate.node.process.mount import require_mount
from quorate.node.process.postgresql_port import PostgresqlPort
from quorate.node.process.postgresql_supervisor import SupervisorProcess, check_machine
from quorate.node.server import BackupDuty, Config, Server, changed_keys, with_reloadable
from quorate.node.store import OK, Answer, Reply

log = logging.getLogger("quorate.process")

_CERTIFICATES_INTERVAL_S: Final = 10.0
_OF_THE_DIRECTORY: Final = ("node", "data", "cluster", "group_count", "replication", "audit")


def open_certificates(config: Config) -> Certificates | None:
    """Return the certificates of a node; None without TLS. Raise ConfigError if they cannot be read."""
    if not config.tls.certificate:
        return None
    identity = f"node-{config.node}", config.peer_addresses[config.node_id].host
    certificates = Certificates(identity if len(config.peers) > 1 else None)
    certificates.load(config.tls.files, config.tls.optional_on, watched=config.postgresql.certificate)
    return certificates


def reloaded(old: Config, wanted: Config) -> Config:
    """Return as much of a new configuration as a running node can apply."""
    new = with_reloadable(old, wanted)
    # Open ports cannot turn TLS on or off. The supervisor and the keeper get the path of the authority at their start.
    is_toggled = bool(old.tls.certificate) != bool(new.tls.certificate)
    if is_toggled or (old.postgresql.certificate and old.tls.authority != new.tls.authority):
        return replace(new, tls=old.tls)
    return new


class Lifecycle:
    """Controls a running server. It reads files in a thread, because they may be on a slow or remote disk.

    Args:
        read: Returns the checked content of the configuration file.
    """

    def __init__(self, server: Server, certificates: Certificates | None, read: Callable[[], Config]) -> None:
        self.wants_restart = False
        self._server = server
        self._certificates = certificates
        self._read = read
        self._is_stopping = asyncio.Event()
        self._loading = asyncio.Lock()
        server.node.actions |= {b"RELOAD": self._on_reload, b"RESTART": self._on_restart, b"CHECK": self._on_check}

    async def run(self, port: PostgresqlPort | None = None, postgresql: SupervisorProcess | None = None) -> None:
        """Handle signals and follow the certificate files until the node must stop; then stop it."""
        loop, node = asyncio.get_running_loop(), self._server.node
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, self._stop)
        loop.add_signal_handler(signal.SIGHUP, lambda: node.admin(b"RELOAD", [], Answer()))
        node.failed.add_done_callback(lambda _failed: self._stop())
        report_ready()
        following = node.env.background.keep(self._follow_certificates, "follow the certificates")
        duty = BackupDuty(node.members, self._server.backup_settings)
        backups = node.env.background.keep(lambda: take_backups(node, duty), "take backups")
        calls = AlertCalls(Path(node.members.data_path))
        telling = node.env.background.keep(lambda: self._server.tell_problems(calls), "tell the problems")
        await self._is_stopping.wait()
        following.cancel()
        telling.cancel()
        if postgresql is not None:  # while the node can still pass on the vote of a primary
            if not node.failed.done():
                await duty.flush()  # all nodes may be stopping, and a cut needs a primary with a majority
            await postgresql.close()
        if port is not None:  # first, so that its sessions can still release their locks
            await port.close()
        if not node.failed.done():
            await node.handover.drain_quietly()
        if node.config.backups.repository and not node.failed.done():
            await self._server.close_ports()  # so that this node acknowledges nothing after the archived end
            await duty.leave()
            await node.handover.drain_quietly()
        backups.cancel()
        await asyncio.wait([backups])
        await self._server.stop()

    def _stop(self, *, wants_restart: bool = False) -> None:
        self.wants_restart = wants_restart
        self._is_stopping.set()
        self._server.node.context.report(is_stopping=True)

    async def _follow_certificates(self) -> None:
        while self._certificates is not None:
            await asyncio.sleep(_CERTIFICATES_INTERVAL_S)
            self._certificates.forget_closed()  # also while no new connection comes
            try:
                async with self._loading:
                    if await self._maybe_load_certificates(self._server.node.config):
                        log.info("the certificate files have changed; new connections use them")
            except ConfigError as cause:
                log.warning("the previous certificates stay in use: %s", cause)

    async def _maybe_load_certificates(self, config: Config) -> bool:
        certificates, tls, watched = self._certificates, config.tls, config.postgresql.certificate
        if certificates is None:
            return False
        if not await asyncio.to_thread(certificates.load, tls.files, tls.optional_on, watched=watched):
            return False
        certificates.close_revoked()
        return True

    def _require_running(self) -> None:
        if self._is_stopping.is_set():
            raise Refused("the node is stopping")

    async def _reload(self) -> str:
        """Apply the reloadable keys of the file and describe the result, or raise Refused and change nothing."""
        self._require_running()
        old, numbers = self._server.node.config, self._server.reload_numbers
        try:
            wanted = await asyncio.to_thread(self._read)
            new = reloaded(old, wanted)
            applied = changed_keys(old, new) + ["the certificates"] * await self._maybe_load_certificates(new)
        except ConfigError as cause:
            numbers["config_reload_failed"] = 1
            log.warning("the configuration was not reloaded: %s", cause)
            raise Refused(f"{cause}; nothing was changed") from cause
        self._require_running()
        was_secured = self._server.users.is_secured
        self._server.reconfigure(new)
        pending = changed_keys(new, wanted)
        numbers |= {"config_reload_failed": 0, "config_keys_awaiting_restart": len(pending)}
        summary = f"changed {', '.join(applied) or 'nothing'}"
        if self._certificates is not None and not applied:  # the node may have noticed new files by itself
            summary += "; the current certificate files are in use"
        if was_secured and not self._server.users.is_secured:
            summary += "; warning: clients of this node now need no password"
        for problem in self._server.node.info().login_problems:
            summary += f"; warning: {problem}"
        if pending:
            summary += f"; a restart is needed for {', '.join(pending)}"
        if new.log.level != old.log.level:
            logging.getLogger().setLevel(new.log.level.upper())
        log.info("reloaded the configuration: %s", summary)
        return summary

    async def _on_reload(self) -> Reply:
        async with self._loading:
            return (await self._reload()).encode()

    async def _on_check(self) -> Reply:
        try:
            await asyncio.to_thread(self._read)
        except ConfigError as cause:
            raise Refused(str(cause)) from cause
        return OK

    async def _on_restart(self) -> Reply:
        self._require_running()
        try:
            wanted = await asyncio.to_thread(self._read)
            certificates = await asyncio.to_thread(open_certificates, wanted)
            require_mount(wanted)
            await asyncio.to_thread(check_machine, wanted, running=self._server.node.config)
        except (ConfigError, StorageError) as cause:
            raise Refused(f"the node would not start again: {cause}") from cause
        if fixed := [key for key in changed_keys(self._server.node.config, wanted) if key in _OF_THE_DIRECTORY]:
            raise Refused(f"the node would not start again with its data, because {fixed[0]} has changed; undo that")
        if certificates is not None and certificates.problem:
            raise Refused(f"the node would not be reachable again: {certificates.problem}")
        self._require_running()
        self._stop(wants_restart=True)
        return OK
