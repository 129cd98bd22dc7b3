"""Server: a node with its Redis, HTTP, DNS and etcd ports."""

import asyncio
import logging
import ssl
from collections.abc import Callable
from typing import TYPE_CHECKING

from quorate.base.common import limits as store_limits
from quorate.base.env import Address
from quorate.client import LocalExecutor
from quorate.node.doors.access import Trail
from quorate.node.doors.dns import DNSServer
from quorate.node.doors.http import HttpConfig, HttpServer, Overview
from quorate.node.doors.resp import RespConfig, RespServer
from quorate.node.server.alerts import Board, Outside, Teller
from quorate.node.server.config import Backups, Config, parse_address
from quorate.node.server.config.loader import users_in
from quorate.node.server.console.application import Application
from quorate.node.server.deadlines import deadline_alerts
from quorate.node.server.deleting_settings import overruled_settings, with_longest_keep
from quorate.node.server.drills import Drills
from quorate.node.server.file_logins import FileLogins
from quorate.node.server.history import History
from quorate.node.server.monitor import alerts_of, overview_of, report_of
from quorate.node.server.node import Node
from quorate.node.server.project_status import describe_projects
from quorate.node.server.queue_census import QueueCensus
from quorate.node.server.quota_shares import QuotaShares
from quorate.node.server.quotas import QuotaGuard
from quorate.node.server.stream_status import StreamStatus
from quorate.node.server.ticket_status import describe_tickets
from quorate.node.server.user_table import UserTable, users_of
from quorate.node.store import NodeInfo
from quorate.services import Catalog

if TYPE_CHECKING:
    from quorate.node.doors.etcd import EtcdServer

log = logging.getLogger("quorate.server")


class Server:
    """A node with its Redis, HTTP, DNS and etcd ports.

    Args:
        node: The node, not started yet.
        tls: Returns the context of a port by its name in [listen]; None for plain connections.
    """

    def __init__(self, node: Node, *, tls: Callable[[str], ssl.SSLContext | None] = lambda _port: None) -> None:
        self.node = node
        self.users = users_of(node)
        # Audit nodes do not trust their peers.
        self._logins = None if node.config.audit else FileLogins(node, self.users)
        self.redis_address: Address | None = None
        self.http_address: Address | None = None
        self.dns_address: Address | None = None
        self.etcd_address: Address | None = None
        # Called after everything is closed; releases the directory lock.
        self.on_stopped: Callable[[], None] = lambda: None
        # Returns the metrics of the process, which a simulated node does not have.
        self.process_usage: Callable[[], dict[str, int | float]] = dict
        # Returns the text of the runbook, which a simulated node does not have.
        self.read_runbook: Callable[[], str] = str
        self.drills = Drills(node)
        self.history = History(node, self.users.numbers)
        self._census = QueueCensus(node)
        self._board = Board(node)
        self.tls = tls
        # Called with the new configuration after a reload; they must not fail.
        self.on_reload: list[Callable[[Config], None]] = []
        # Metrics of the certificates and of the last reload.
        self.tls_numbers: dict[str, int] = {}
        self.reload_numbers = {"config_reload_failed": 0, "config_keys_awaiting_restart": 0}
        self._resp: RespServer | None = None
        self._http: HttpServer | None = None
        self._dns: DNSServer | None = None
        self._etcd: EtcdServer | None = None
        self._quotas: QuotaShares | None = None
        self._are_ports_closed = False
        self._following: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Recover the node, connect to its peers, and open the configured ports.

        Raises:
            StorageError, OSError: The start failed, and everything was closed again.
        """
        try:
            await self._start()
        except BaseException:
            await self.stop()
            raise

    async def _start(self) -> None:
        await self.node.start()
        env, config = self.node.env, self.node.config
        listen = config.listen
        self.node.on_missed[self._changes_missed] = None
        if not config.audit:
            self.users.table = UserTable(self.node, self.users)
            self._quotas = QuotaShares(self.node, QuotaGuard(self.node, self.users).shares)
            self.node.on_info.append(self._describe_calls)
            self.node.on_info.append(lambda info: describe_tickets(self.node, info))
            self.node.on_info.append(StreamStatus(self.node).describe)
            self.node.on_info.append(lambda info: describe_projects(self.node, info))
        if self._logins is not None:
            self._logins.on_http_login = self._configure_http
            self._logins.start()
        self.node.on_info.append(self._describe_deadlines)
        if config.access.trail_key:
            self.users.trail = Trail(env, config.access.trail_key.encode())
        self.users.record("start", "", "")
        if listen.redis or listen.http:
            self.history.start()
        if listen.redis:
            self._resp = RespServer(env, self.node, _resp_config(config), self.node.timings, self.users)
            self._resp.tracer = self.node.tracer
            self._resp.status = self._status
            self._resp.problems = self._problems
            self._resp.announced_address = lambda: config.redis.get(config.node, "")
            self._resp.report = lambda: report_of(self.overview(has_names=True), self.node.config, self.history)
            if not config.audit:
                self._resp.settings.limits = self.node.eviction
            self._resp.allows_long_values = self._on_long_argument
            self._resp.has_long_command = lambda: bool(self.node.long_control.running())
            self._resp.is_held_up = self.node.long_control.is_held_up
            self._resp.is_witness = lambda: self.node.first.is_witness
            self.redis_address = await self._resp.start(parse_address(listen.redis, "listen.redis"), self.tls("redis"))
        if listen.etcd:
            from quorate.node.server.etcd_port import open_etcd_port

            self._etcd, self.etcd_address = await open_etcd_port(self.node, self.users, self.tls("etcd"))
        catalog = Catalog(LocalExecutor(self.node, env))
        if listen.http or listen.dns:
            self._following = env.background.keep(catalog.run_on_node, "follow the registry")
        if listen.dns:
            self._dns = DNSServer(env, catalog, self.node.tracer, config.access.dns_networks)
            self.dns_address = await self._dns.start(parse_address(listen.dns, "listen.dns"), self.tls("dns"))
        if listen.http:
            http = self._http_config()
            self._http = HttpServer(env, self.node.info, http, self._numbers, overview=self.overview, catalog=catalog)
            self._http.tracer = self.node.tracer
            self._http.users = self.users
            self._http.runbook = self.read_runbook()
            self._http.free_client_count = self._free_client_count
            if self._resp is not None:
                self._resp.other_clients = self._http.waiting
            self._http.application = Application(self.node, env, self.users)
            self._http.start_drill = self.drills.start
            self.http_address = await self._http.start(parse_address(listen.http, "listen.http"), self.tls("http"))

    def _free_client_count(self) -> int:
        count = self.node.config.limits.client_count_max
        if self._resp is not None:
            count -= len(self._resp.connections)
        return count

    def backup_settings(self) -> Backups:
        """Return the settings with which this node takes the backups."""
        return with_longest_keep(self.node.context, self.node.first.configuration.voters)

    def _status(self) -> NodeInfo:
        info = self.node.info()
        info.counters["failed_runs"] = self._census.failed_run_count()
        info.overruled_settings = list(overruled_settings(self.node.context, self.node.first.configuration.voters))
        return info

    def _describe_calls(self, info: NodeInfo) -> None:
        info.protect_calls = "on" if self.node.config.access.protect_calls else "off"

    def _describe_deadlines(self, info: NodeInfo) -> None:
        limits = self.node.config.limits
        info.counters["connections_used_percent"] = max(
            100 * (limits.client_count_max - self._free_client_count()) // limits.client_count_max,
            100 * info.counters.get("postgresql_sessions", 0) // limits.postgresql_session_count_max,
        )
        alerts = deadline_alerts(
            info.counters | self.tls_numbers | self.reload_numbers, self.node.env.clock.wall_ns() / 1e9
        )
        info.deadlines = [text for _name, _severity, text in alerts]

    def _on_long_argument(self) -> bool:
        """Return whether the cluster accepts a long argument; tell the peers that this node may be busy with it."""
        self.node.links.announce_busy()
        return self.node.formats.required >= store_limits.LONG_VALUES_FORMAT

    def reconfigure(self, config: Config) -> None:
        """Use a checked configuration that differs only in reloadable keys."""
        self.node.reconfigure(config)
        self.users.record("reload", "", "")
        if self._logins is None:
            self.users.configure(users_in(config))
        else:
            self._logins.reload()
        if self._resp is not None:
            self._resp.reconfigure(_resp_config(config))
        self._configure_http()
        if self._etcd is not None:
            self._etcd.held_bytes_max = config.limits.all_clients_bytes_max
        for listener in self.on_reload:
            listener(config)

    def _http_config(self) -> HttpConfig:
        config = self.node.config
        closed = config.access.http_login if self._logins is None else self._logins.http_login
        return HttpConfig(password=config.http_password, closed=closed, reaches_data=_http_reaches_data(config))

    def _configure_http(self) -> None:
        if self._http is not None:
            self._http.config = self._http_config()

    def _changes_missed(self) -> None:
        """Check blocked clients again, and close the connections of watches, because they have missed changes."""
        if self._resp is not None:
            self._resp.blocking.look_at_all()
            for connection in list(self._resp.connections.values()):
                if connection.session is not None and connection.session.prefixes:
                    connection.abort()

    def overview(self, has_names: bool) -> Overview:  # noqa: FBT001  (a callback of the HTTP port)
        """Return the state of this node, with or without the names of users' data."""
        overview = overview_of(self.node, self._numbers(), self.history, self.drills, self._census, has_names=has_names)
        overview.alerts = alerts_of(self._board.problems(overview.node, overview.problems))
        return overview

    def _problems(self) -> dict[str, object]:
        return {"problems": self.overview(has_names=False).problems, "problems_of_peers": self._board.of_peers()}

    async def tell_problems(self, outside: Outside) -> None:
        """Share the problems with the peers, and call the addresses of [alerts], until cancelled."""
        teller = Teller(self.node, self._board, lambda: self.overview(has_names=False), outside)
        self.node.actions[b"TESTALERT"] = teller.send_test
        await teller.run()

    def _numbers(self) -> dict[str, int | float]:
        node, resp = self.node, self._resp
        found: dict[str, int | float] = {
            **self.process_usage(),
            **self.tls_numbers,
            **self.reload_numbers,
            "link_sent_bytes": node.links.sent_bytes,
            "link_received_bytes": node.links.received_bytes,
            "log_blocks": node.wal.block_count,
            "log_bytes": node.wal.log_bytes,
            **self.users.numbers(),
        }
        if node.tracer is not None:
            found |= {"traces_limited": node.tracer.limited_count, "spans_lost": node.tracer.lost_count}
        if resp is not None:
            found |= resp.numbers()
        if self._dns is not None:
            found["dns_queries"] = self._dns.query_count
        if self._etcd is not None:
            found |= self._etcd.numbers()
        return found

    async def close_ports(self) -> None:
        """Stop serving clients. The node continues to work with its peers."""
        if self._are_ports_closed:
            return
        self._are_ports_closed = True
        if self._quotas is not None:
            self._quotas.stop()
        if self._following is not None:
            self._following.cancel()
        if self._etcd is not None:
            await self._etcd.stop()
        if self._dns is not None:
            await self._dns.stop()
        if self._http is not None:
            await self._http.stop()
        self.drills.stop()
        if self._resp is not None:
            await self._resp.stop()

    async def stop(self) -> None:
        """Close the ports, answer pending requests, and close the node."""
        await self.close_ports()
        if self.users.trail is not None:
            await self.users.trail.close()
        try:
            await self.node.checkpoint_quietly()
            await self.node.stop()
        finally:
            self.on_stopped()


def _http_reaches_data(config: Config) -> bool:
    """Return whether neither its address nor a certificate keeps the clients of the HTTP port off the Redis port."""
    listen, tls = config.listen, config.tls
    if not listen.redis or not listen.http:
        return False
    redis, http = parse_address(listen.redis, "listen.redis").host, parse_address(listen.http, "listen.http").host
    is_reachable = redis in (http, "0.0.0.0", "::") or http.startswith(("127.", "::1", "localhost"))
    certified = {port for port in tls.ports if port not in tls.optional_on}
    return is_reachable and ("redis" not in certified or "http" in certified)


def _resp_config(config: Config) -> RespConfig:
    limits = config.limits
    return RespConfig(
        sentinel_names=tuple(dict.fromkeys([*config.sentinel_names, config.cluster])),
        connection_count_max=limits.client_count_max,
        client_bytes_max=limits.client_bytes_max,
        all_clients_bytes_max=limits.all_clients_bytes_max,
    )
