"""Tells the node twice a second what its supervisor does, also while the main thread is in a long step."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from quorate.postgresql.channel import Report
from quorate.postgresql.health import limits
from quorate.postgresql.health.machine import Health
from quorate.postgresql.record import listed
from quorate.postgresql.settings import session_count_max
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.inventory import Inventory
from quorate.postgresql.supervisor.meter import Meter
from quorate.postgresql.supervisor.monitor import Monitor
from quorate.postgresql.supervisor.node_link import NodeLink
from quorate.postgresql.supervisor.primary import Primary
from quorate.postgresql.supervisor.router import Router
from quorate.postgresql.supervisor.standby import Standby
from quorate.postgresql.versions import why_missing


@dataclass(frozen=True, kw_only=True)
class Reporter:
    """It changes nothing of the server."""

    link: NodeLink
    instance: Instance
    router: Router
    inventory: Inventory
    monitor: Monitor
    meter: Meter
    # Returns what the main thread does, in words, and what belongs to its role.
    state: Callable[[], tuple[str, Primary | None, Standby | None]]

    def run(self) -> None:
        """Never return. This thread also replaces a port that hangs, and keeps the addresses current."""
        work_count, health = 0, self.monitor.health
        while True:
            if self.link.is_stopping or not health.failures.problem:  # a server that keeps failing makes no progress
                work_count = self.instance.processes.work_count
            self.router.port.look()
            self.router.update_hosts()
            port, (activity, primary, standby) = self.router.port.report, self.state()
            report = Report(
                activity=activity,
                is_listening=port is not None,
                session_count=port.session_count if port else 0,
                lag_bytes=dict(primary.lags.lag_bytes) if primary else {},
                problems=list(self._problems()),
                notes=list(self._notes(primary)),
                bypasses=[*health.needs.findings.bypasses, *primary.own_roles.notes] if primary else [],
                move_problems=health.moves.problems,
                move_notes=health.moves.notes,
                slots=primary.slots.reports if primary else (),
                tuned=self.instance.settings.tuned,
                release=self.instance.release,
                session_count_max=session_count_max(self.instance.setup),
                free_bytes=health.room.free_bytes,
                work_count=work_count,
                load=self.meter.load,
                port_refusal=port.refusal if port else "",
                client_hosts=port.client_hosts if port else {},
                read_route=port.read_route if port else "",
                read_session_count=port.read_session_count if port else 0,
                oldest_report_s=standby.oldest_report_s if standby else 0.0,
                relays=port.relays if port else (),
                port_processor_s=port.processor_s if port else 0.0,
            )
            self.link.send(report)
            time.sleep(limits.LOOK_S)

    def _notes(self, primary: Primary | None) -> Iterator[str]:
        """An updated package does no harm. Libraries that do not fit are a problem; see `NEEDS_RESTART`."""
        if release := self.monitor.health.needs.findings.installed_release:
            yield f"{release} is installed, but {self.instance.release} still runs; run `quorate rollout restart`"
        if primary and not primary.rebuilds.is_done and (names := self.monitor.health.needs.findings.outdated_indexes):
            yield f"after the upgrade, no query uses the indexes {listed(names)} until they are rebuilt"

    def _problems(self) -> Iterator[str]:
        """Yield what the record does not show."""
        record, port, versions = self.link.seen.record, self.router.port.report, self.inventory.versions
        if record is not None and not (record.version in versions if record.version else versions):
            yield why_missing(self.link.setup.programs, record.version)
        yield from self.monitor.ask(Health.problems)
        if port is None:
            yield f"the port does not listen on {self.link.setup.listen}"
        elif port.problem:
            yield port.problem
