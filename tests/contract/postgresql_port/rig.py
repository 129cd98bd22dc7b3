"""A primary with one synchronous standby, and ports for which the test is the supervisor."""

import contextlib
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import psutil
import psycopg
import pytest

from quorate.base.runtime import authority
from quorate.base.system.operating_system import first_ephemeral_port, is_port_taken
from quorate.postgresql.channel import (
    BeginDrain,
    Drained,
    Interrupted,
    LogLine,
    PortReport,
    PortSetup,
    Route,
    Spare,
    framed,
    read_message,
)
from quorate.postgresql.port.messages import parse_backend_key
from quorate.postgresql.scram import ScramLogin
from quorate.postgresql.server import Server

HOST = "127.0.0.1"
PASSWORD = "a password"
PATIENCE_S = 30
SETTINGS = f"""
listen_addresses = '{HOST}'
unix_socket_directories = ''
fsync = off
shared_buffers = 32MB
max_connections = 60
autovacuum = off
wal_level = logical
"""
HBA = "host all all all scram-sha-256\nhost replication consumer all scram-sha-256\nhost replication all all trust\n"
ROLES = f"""
ALTER ROLE postgres PASSWORD '{PASSWORD}';
CREATE ROLE quorate LOGIN SUPERUSER PASSWORD '{PASSWORD}';
CREATE ROLE app LOGIN PASSWORD '{PASSWORD}';
GRANT ALL ON SCHEMA public TO app;
"""
_given_ports = set()


def free_port():
    """Return a port that no outgoing connection takes while a listener is closed."""
    while True:
        port = first_ephemeral_port() - 1 - int.from_bytes(os.urandom(2)) % 5_000
        if port not in _given_ports and not is_port_taken(HOST, port):
            _given_ports.add(port)
            return port


def wait_until(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not (result := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.01)
    return result


@contextlib.contextmanager
def frozen(*processes):
    for process in processes:
        process.suspend()
    try:
        wait_until(lambda: all(process.status() == psutil.STATUS_STOPPED for process in processes))
        yield
    finally:
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.resume()


class Pair:
    """The two servers. They accept connections with and without TLS."""

    def __init__(self, programs, stack):
        self.programs = programs
        self.home = Path(tempfile.mkdtemp(prefix="quorate-port-"))
        stack.callback(shutil.rmtree, self.home)
        authority.create_authority(self.home)
        for name in ("node", "other"):
            authority.issue(self.home, name, [HOST], 30)
        self.certificate, self.key = self.home / "node.pem", self.home / "node.key"
        self.authority = self.home / "ca.pem"
        programs.give(self.home)
        self.port = free_port()
        data = self.home / "primary"
        programs.create_throwaway(
            data, f"{SETTINGS}ssl = on\nssl_cert_file = '{self.certificate}'\nssl_key_file = '{self.key}'\n"
        )
        programs.run("postgres", "--single", "-D", data, "postgres", given=ROLES.encode())
        (data / "pg_hba.conf").write_text(HBA)
        subprocess.run(["cp", "-Rp", data, self.home / "standby"], check=True)
        (self.home / "standby/standby.signal").touch()
        with (data / "postgresql.conf").open("a") as file:  # not an argument, so that a test can change it
            file.write("synchronous_standby_names = '*'\n")
        self.primary = self._start(stack, "primary", self.port)
        self.standby_port = free_port()
        self._start(
            stack, "standby", self.standby_port, "-c", f"primary_conninfo=host={HOST} port={self.port} user=quorate"
        )
        self.admin = stack.enter_context(self.connect())
        self._sender = wait_until(
            lambda: self.value("SELECT max(pid) FROM pg_stat_replication WHERE sync_priority > 0")
        )
        self.version = self.admin.info.server_version // 10_000

    def _start(self, stack, name, port, *options):
        server = Server(self.programs, self.home / name, self.home / f"{name}.log")
        server.start("-p", str(port), *options)
        stack.callback(server.kill)
        server.wait_until_ready(PATIENCE_S)
        return server

    def connect(self, port=None):
        """Connect as a superuser, without a port."""
        return psycopg.connect(host=HOST, port=port or self.port, user="postgres", password=PASSWORD, autocommit=True)

    def value(self, statement, *parameters):
        return self.admin.execute(statement, parameters or None).fetchone()[0]

    def wait_event_of(self, pid):
        return self.value("SELECT max(wait_event) FROM pg_stat_activity WHERE pid = %s", pid)

    def wait_for_own_sessions(self):
        """Return when the only primary's port has the connection with which it looks at the backends of cancels."""
        wait_until(
            lambda: self.value(
                "SELECT count(*) FROM pg_stat_activity WHERE usename = 'quorate' AND query ~ 'pg_db_role_setting'"
            )
        )

    @contextlib.contextmanager
    def delayed_cancels(self):
        """Keep the server from taking new connections. Those of cancels then wait, and so do their signals."""
        self.wait_for_own_sessions()
        self.primary.signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.primary.signal(signal.SIGCONT)

    @contextlib.contextmanager
    def frozen_standby(self):
        """Keep all WAL from the standby, as a partition does."""
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            with frozen(psutil.Process(self._sender)):
                # Elsewhere it may hold the lock with which it wakes commits, and no commit could then begin its wait.
                if self.wait_event_of(self._sender) == "WalSenderMain":
                    yield
                    return
            time.sleep(0.01)
        pytest.fail("the WAL sender is never idle")


class Port:
    """A port with its relays. `limits` replace its own, `prelude` runs before it, and `name` is of its certificate."""

    def __init__(
        self,
        pair,
        *,
        has_tls=True,
        session_count_max=20,
        listen_port=None,
        prelude="",
        settings=None,
        name="node",
        relay_count=3,
        is_standby=False,
        has_read_port=False,
        reader_bytes_max=0,
        **limits,
    ):
        self.pair = pair
        self.port = listen_port or free_port()
        self.address = f"{HOST}:{self.port}"
        self.has_tls = has_tls
        self.reports, self.lines, self.drains, self.interrupts = [], [], [], []
        self.read_port = free_port() if has_read_port else None
        read_address = f"{HOST}:{self.read_port}" if has_read_port else ""
        self.setup = PortSetup(
            listen=self.address,
            server=f"{HOST}:{pair.standby_port if is_standby else pair.port}",
            read_listen=read_address,
            read_address=read_address,
            password=PASSWORD,
            certificate=f"{pair.home}/{name}.pem" if has_tls else "",
            key=f"{pair.home}/{name}.key" if has_tls else "",
            session_count_max=session_count_max,
            address=self.address,
            settings=settings or {},
            reader_bytes_max=reader_bytes_max,
            home=str(pair.home),
            relay_count=relay_count,
        )
        program = ["-m", "quorate.postgresql.port"]
        if limits or prelude:
            imports = "from quorate.postgresql.port.process import Limits, main"
            program = ["-c", f"{prelude}\n{imports}\nmain(Limits(**{limits!r}))"]
        self.channel, theirs = socket.socketpair()
        with theirs:
            self.process = subprocess.Popen([sys.executable, "-P", *program], stdin=theirs, stderr=subprocess.PIPE)
        self._reader = threading.Thread(target=self._read)
        self._reader.start()
        self.send(self.setup)
        self.send(Spare(1))
        wait_until(lambda: self.reports or self.process.poll() is not None)

    def _read(self):
        with self.channel.makefile("rb") as file:
            while (message := read_message(file)) is not None:
                kinds = {
                    LogLine: self.lines,
                    PortReport: self.reports,
                    Drained: self.drains,
                    Interrupted: self.interrupts,
                }
                kinds[type(message)].append(message)

    def send(self, message):
        self.channel.sendall(framed(message))

    def route(self, epoch, target=None):
        """Lead to the server, or to another port."""
        route, count = Route(epoch, target.address if target else ""), len(self.reports)
        self.send(route)
        wait_until(lambda: any(report.route == route for report in self.reports[count:]))
        return self

    def begin_drain(self, **options):
        """Return when the drain has begun, with a function that waits for its end."""
        count = len(self.drains)
        self.send(BeginDrain(**options))
        self.next_report()
        self.next_report()  # the first may have been on its way
        return lambda: wait_until(lambda: self.drains[count:])[0]

    def next_report(self):
        count = len(self.reports)
        return wait_until(lambda: self.reports[count:])[-1]

    def stop(self):
        """Close the channel, and return the exit status and the error output."""
        with contextlib.suppress(OSError):
            self.channel.shutdown(socket.SHUT_RDWR)
        self.process.send_signal(signal.SIGCONT)
        _, errors = self.process.communicate(timeout=PATIENCE_S)
        self._reader.join()
        self.channel.close()
        return self.process.returncode, errors.decode()

    def processes(self):
        """Return the owner, and then its relays."""
        owner = psutil.Process(self.process.pid)
        return [owner, *owner.children()]

    def frozen(self):
        return frozen(*self.processes())

    def options(self, **changes):
        """Return the options of libpq."""
        options = {"host": HOST, "port": self.port, "user": "app", "password": PASSWORD, "dbname": "postgres"}
        if self.has_tls:
            options |= {"sslmode": "verify-full", "sslrootcert": str(self.pair.authority), "channel_binding": "require"}
        return options | {"connect_timeout": PATIENCE_S} | changes

    def connect(self, **changes):
        return psycopg.connect(**self.options(**changes), autocommit=True)

    def open_socket(self, data=b""):
        connection = socket.create_connection((HOST, self.port), PATIENCE_S)
        connection.sendall(data)
        return connection


def relay_of(port, session):
    """Return the process that has the other end of a session, or of its socket."""
    with socket.socket(fileno=os.dup(session.fileno())) as own:
        address = own.getsockname()

    def find():
        holders = [one for one in port.processes() if address in {tcp.raddr for tcp in one.net_connections("tcp")}]
        return holders[0] if len(holders) == 1 and holders[0].pid != port.process.pid else None

    return wait_until(find)


def one_session_for_each_relay(port, stack, count=3):
    """On a busy machine, a relay may be too late for a new client."""
    sessions = {}
    while len(sessions) < count:
        session = stack.enter_context(contextlib.closing(port.connect()))
        if sessions.setdefault(relay_of(port, session), session) is not session:
            session.close()
    return sessions


def cancel_a_commit(pair, session, begin_commit):
    """Have a cancel end the wait of a commit for the frozen standby. The commit begins after the port has passed it."""
    with pair.delayed_cancels():
        with pytest.raises(psycopg.errors.CancellationTimeout):
            session.cancel_safe(timeout=0.5)
        wait_until(
            lambda: pair.value(
                "SELECT count(*) FROM pg_stat_activity WHERE usename = 'quorate' AND query ~ 'virtualtransaction'"
            )
        )
        commit = begin_commit()
        wait_until(lambda: pair.wait_event_of(session.info.backend_pid) == "SyncRep")
    return commit


def startup_packet(user="app", **parameters):
    pairs = "".join(f"{name}\0{value}\0" for name, value in parameters.items())
    body = struct.pack("!I", 3 << 16) + f"user\0{user}\0database\0postgres\0{pairs}\0".encode()
    return struct.pack("!I", len(body) + 4) + body


def read_to_end(connection):
    data = b""
    with connection, contextlib.suppress(ConnectionResetError):
        while part := connection.recv(1 << 16):
            data += part
    return data


def receive_message(connection):
    message = b""
    while len(message) < (size_bytes := 1 + int.from_bytes(message[1:5]) if len(message) >= 5 else 5):
        part = connection.recv(size_bytes - len(message))
        assert part, "the connection was closed"
        message += part
    return message


def send_message(connection, kind, body):
    connection.sendall(kind + struct.pack("!I", len(body) + 4) + body)


def query(connection, statement, until=b"Z"):
    """Send a statement, and return the answer up to a type of message; with None, do not wait."""
    send_message(connection, b"Q", statement.encode() + b"\0")
    answer = []
    while until and not (answer and answer[-1].startswith(until)):
        answer.append(receive_message(connection))
        assert not answer[-1].startswith(b"E"), answer[-1]
    return b"".join(answer)


def log_in(port, user="app", **parameters):
    """Return the socket of a session without TLS, and its key for cancels."""
    connection, scram = port.open_socket(startup_packet(user, **parameters)), ScramLogin(PASSWORD)
    receive_message(connection)
    first = scram.first_message()
    send_message(connection, b"p", b"SCRAM-SHA-256\0" + struct.pack("!I", len(first)) + first)
    send_message(connection, b"p", scram.final_message(receive_message(connection)[9:]))
    while not (message := receive_message(connection)).startswith(b"Z"):
        if message.startswith(b"K"):
            key = parse_backend_key(message)
    return connection, key
