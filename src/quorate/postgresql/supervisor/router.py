"""Tells the port of this node where connections go. Any thread may use it."""

import contextlib
import threading
from collections.abc import Iterable, Iterator
from typing import Final

from quorate.postgresql.addresses import known_addresses
from quorate.postgresql.channel import KnownHosts, PortSetup, Reach, Roll, Route, SlotReport
from quorate.postgresql.settings import given_settings, session_count_max
from quorate.postgresql.steps import Leading
from quorate.postgresql.supervisor.instance import Instance
from quorate.postgresql.supervisor.lease_renewal import LeaseRenewal
from quorate.postgresql.supervisor.node_link import NodeLink
from quorate.postgresql.supervisor.port_process import PortProcess

# No port is on it, so a reply of an epoch that has ended never passes by it.
_NO_ROLL: Final = Roll(count=1)


class Router:
    """Starts the port, and keeps its setup, its route and its lease current."""

    def __init__(self, link: NodeLink, instance: Instance) -> None:
        self._link, self._instance = link, instance
        self._leading_epoch = self._deposed_epoch = 0
        self._members: tuple[int, ...] = ()
        self._is_closed = False
        self._closed_databases: dict[str, str] = {}
        self._lost_slots: dict[str, str] = {}
        self._lock = threading.Lock()
        self.port = PortProcess(self._port_setup(), instance.clock, link.send)
        link.on_interrupt = self.port.interrupt
        self._renewal = LeaseRenewal(instance, lambda: link.seen.record, self.port.renew_lease, self._note_deposed)

    def lead(self, role: Leading | None) -> None:
        """Note the role in which the server of this node is the primary; None if it is not."""
        with self._lock:
            self._leading_epoch = role.epoch if role else 0
            if role and role.members:  # while the list is being replaced, the former one still counts
                self._members = role.members
        self._renewal.follow(role)
        self.update()

    def update_setup(self) -> None:
        """Handle a change of the settings."""
        self.port.set_setup(self._port_setup())

    def close_databases(self, reasons: dict[str, str]) -> None:
        """Have the port end and refuse the sessions of exactly these databases, each with a message for its clients."""
        self._closed_databases = dict(reasons)
        self.update_setup()

    def refuse_slots(self, reports: Iterable[SlotReport]) -> None:
        """Have the port refuse the names of the lost ones among all slots."""
        self._lost_slots = {slot.name: slot.loss for slot in reports if slot.loss}
        self.update_setup()

    def update_hosts(self) -> None:
        """Keep the addresses of all nodes current. Any of them may become the primary while the name server is down."""
        seen, instance = self._link.seen, self._instance
        hosts = [instance.login.address.host]
        if (record := seen.record) is not None:
            hosts += [
                instance.logins.at(record, node=node).address.host for node in record.nodes if node not in seen.removed
            ]
        self.port.set_hosts(KnownHosts({host: sorted(known_addresses(host)) for host in hosts}))

    def update(self) -> None:
        """Handle a new view."""
        with self._lock:
            self.port.set_roll(self._roll())
            self.port.set_route(self._route())
            self.port.set_reach(Reach(self._link.seen.is_cut_off))

    @contextlib.contextmanager
    def closed(self) -> Iterator[None]:
        """End the sessions of the port. After the block, its first reply waits until a majority has all commits."""
        self._is_closed = True
        try:
            self.update()
            self.port.wait_until_closed()
            yield
        finally:
            self._is_closed = False
            self.update()

    def _note_deposed(self, epoch: int) -> None:
        self._deposed_epoch = max(self._deposed_epoch, epoch)
        self.update()

    def _port_setup(self) -> PortSetup:
        setup, login, home = self._instance.setup, self._instance.login, self._instance.home
        certificate, key = (str(home.path / name) if setup.certificate else "" for name in ("server.pem", "server.key"))
        return PortSetup(
            listen=setup.listen,
            server=str(login.address),
            password=login.password,
            certificate=certificate,
            key=key,
            certificate_count=self._instance.logins.certificate_count,
            session_count_max=session_count_max(setup),
            address=self._link.public(setup.listen),
            settings=given_settings(setup),
            closed_databases=self._closed_databases,
            lost_slots=self._lost_slots,
            read_listen=setup.read_listen,
            read_address=setup.read_listen and self._link.public(setup.read_listen),
            reader_bytes_max=setup.memory_bytes // 2,
            home=str(home.path),
            relay_count=setup.relay_count,
            drain_s=setup.drain_s,
        )

    def _roll(self) -> Roll:
        seen, own = self._link.seen, self._link.setup.node
        if not seen.holds_roll_calls:
            return Roll()
        if seen.record is None or not self._leading_epoch:
            return _NO_ROLL
        nodes = seen.record.nodes
        ports = tuple(nodes[node].port for node in self._members if node != own and node in nodes)
        return Roll(self._leading_epoch, ports, len(self._members) // 2)

    def _route(self) -> Route:
        record, setup = self._link.seen.record, self._link.setup
        if record is None or not record.is_serving or self._is_closed:
            return Route()
        if record.primary == setup.node:
            return Route(record.epoch) if self._leading_epoch == record.epoch > self._deposed_epoch else Route()
        # In a copy of the cluster's directories, the record names the original's ports at first.
        entry = record.nodes.get(setup.node)
        is_registered = entry is not None and entry.server == self._link.public(setup.server)
        return Route(record.epoch, record.nodes[record.primary].port) if is_registered else Route()
