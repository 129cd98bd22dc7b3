"""One connection, from its first byte through TLS and the login to its end."""

import ipaddress
import re
import secrets
import socket
import ssl
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from quorate.base.common.port_channel import PortSettings
from quorate.base.runtime import Certificates
from quorate.base.system.tcp_liveness import keep_alive
from quorate.sql.port.databases import SessionLogin
from quorate.sql.port.messages import LOGIN_BYTES_MAX, MessageSocket, SessionEnd, terminated
from quorate.sql.port.node_link import LoginClients, NodeLink
from quorate.sql.port.protocol import Conversation
from quorate.sql.port.signals import SessionSignals
from quorate.sql.typed.wire.fields import WireReader

_LOGIN_S_MAX: Final = 30
_CANCEL: Final = 80877102
_TLS: Final = 80877103
_GSS: Final = 80877104
_CLEARTEXT_PASSWORD: Final = 3


@dataclass
class PortShared:
    """What all sessions of a process use."""

    settings: PortSettings
    link: NodeLink
    clients: LoginClients
    certificates: Certificates


class PortSession:
    """Its own thread calls `serve`, and other threads the rest."""

    def __init__(self, shared: PortShared, number: int, accepted: socket.socket) -> None:
        self.signals = SessionSignals()
        self.is_stranger = True
        self._shared = shared
        self._number = number
        self._ask = partial(shared.link.ask, number)
        self._wire = MessageSocket(accepted)
        # When the connection is cut: unless it logs in, or because it has been told to end.
        self._deadline_s: float | None = time.monotonic() + _LOGIN_S_MAX
        self._is_revoked: Callable[[], bool] = bool
        self._was_abandoned = False

    def end(self, sqlstate: str, why: str) -> None:
        """End the session with an error, whatever it is doing."""
        if self.signals.ending is None:
            self.signals.ending = SessionEnd(sqlstate, why)
            self.is_stranger = False
            self._deadline_s = time.monotonic() + 2
            self.signals.cancel()
            self._wire.shut(socket.SHUT_RD)

    def look(self) -> None:
        """Enforce the limits that a waiting thread cannot."""
        self.signals.repeat()
        if (deadline_s := self._deadline_s) is not None and time.monotonic() > deadline_s:
            self._wire.shut(socket.SHUT_RDWR)
        if self._is_revoked():
            self.end("28000", "terminating connection, because its certificate is revoked")
        # A running statement reads nothing from its client, so it would keep its session and locks to its end. It gets
        # until the next look, because a client may send a short write and leave without waiting for the answer.
        is_abandoned = self.signals.is_running and self._wire.has_client_left()
        if is_abandoned and self._was_abandoned:
            self.end("08006", "connection to client lost")
        self._was_abandoned = is_abandoned

    def serve(self) -> None:
        """Answer the client until the session ends."""
        try:
            _tune(self._wire.socket)
            self._log_in_and_converse(self._startup_parameters())
        except (SessionEnd, Exception) as cause:  # noqa: BLE001  (the client is told)
            error = self.signals.ending or cause
            if str(error):
                with suppress(SessionEnd):
                    self._wire.send_error(error, "FATAL")
                    self._wire.flush()
        finally:
            self._shared.link.send("closed", self._number)
            self._wire.socket.close()

    def _startup_parameters(self) -> dict[str, str]:
        offers = {_TLS, _GSS}
        while True:
            body = self._wire.receive_body(LOGIN_BYTES_MAX)
            code = body.unsigned(4)
            if code == _CANCEL:
                self._ask("cancel", body.rest())
                raise SessionEnd
            if code not in offers:
                return self._parameters_in(body, *divmod(code, 1 << 16))
            offers.remove(code)
            if code == _TLS and all(self._shared.settings.tls_files):
                self._start_tls()
            else:
                self._wire.socket.sendall(b"N")

    def _start_tls(self) -> None:
        certificates = self._shared.certificates
        try:
            secured = self._wire.start_tls(certificates.context("redis"))
        except OSError:
            raise SessionEnd from None
        self._is_revoked = certificates.revocation_test(secured)

    def _parameters_in(self, body: WireReader, major: int, minor: int) -> dict[str, str]:
        if major != 3:
            raise SessionEnd("0A000", f"unsupported frontend protocol {major}.{minor}: server supports 3.0")
        parameters = {name: body.string() for name in iter(body.string, "")}
        extensions = [name for name in parameters if name.startswith("_pq_.")]
        if minor or extensions:
            names = b"".join(map(terminated, extensions))
            self._wire.send(b"v", (3 << 16).to_bytes(4) + len(extensions).to_bytes(4) + names)
        return {name: value for name, value in parameters.items() if name not in extensions}

    def _password(self, user: str, host: str) -> str:
        """Ask for the password itself, because the cluster stores hashes from which SCRAM cannot work."""
        needs_password = self._ask("needs password", user)
        if not isinstance(self._wire.socket, ssl.SSLSocket):
            check_plain_text(self._shared.settings, host, needs_password=needs_password)
        if not needs_password:
            return ""
        self._wire.send(b"R", _CLEARTEXT_PASSWORD.to_bytes(4))
        self._wire.flush()
        _, body = self._wire.receive("p", LOGIN_BYTES_MAX)
        return body.string()

    def _log_in_and_converse(self, parameters: dict[str, str]) -> None:
        if not (user := parameters.pop("user", "")):
            raise SessionEnd("28000", "no PostgreSQL user name specified in startup packet")
        database = parameters.pop("database", "") or user
        if parameters.pop("replication", "off") not in ("off", "false", "no", "0"):
            raise SessionEnd("0A000", "replication is not supported; use the backups of the cluster")
        settings = _settings_in(parameters.pop("options", "")) | parameters
        host = self._wire.socket.getpeername()[0]
        password = self._password(user, host)
        backend_pid = 1 + secrets.randbelow(2**31 - 1)
        cancel_key = backend_pid.to_bytes(4) + secrets.token_bytes(4)
        if refusal := self._ask("log in", user, password, host, database, cancel_key):
            raise SessionEnd(*refusal)
        self.is_stranger = False
        self._deadline_s = None
        self._wire.send(b"R", bytes(4))
        with self._shared.clients.lent(self._shared.settings, user, password) as client:
            login = SessionLogin(client, database, settings, backend_pid, self._ask, user)
            with closing(Conversation(self._wire, login, self.signals)) as conversation:
                self._wire.send(b"K", cancel_key)
                conversation.run()


def check_plain_text(settings: PortSettings, host: str, *, needs_password: bool) -> None:
    """Raise SessionEnd if a client must use TLS."""
    if settings.needs_certificate:
        raise SessionEnd("28000", "this cluster requires TLS with a client certificate")
    if (needs_password or settings.needs_tls) and not ipaddress.ip_address(host).is_loopback:
        advice = "connect with sslmode=verify-full" if all(settings.tls_files) else "give the node a certificate"
        raise SessionEnd("28000", f"this login needs TLS, except on loopback; {advice}")


def _tune(accepted: socket.socket) -> None:
    accepted.settimeout(None)
    accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    # A client whose machine has vanished gives its session up after two minutes.
    keep_alive(accepted, idle_s=60, interval_s=10, count=6)


def _settings_in(options: str) -> dict[str, str]:
    """Read `-c name=value` and `--name=value`, in which a backslash escapes a space."""
    words = (re.sub(r"\\(.)", r"\1", word) for word in re.findall(r"(?:[^\s\\]|\\.)++", options))
    settings = {}
    for word in words:
        name, equals, value = (word[2:] or next(words, "")).partition("=")
        if not word.startswith(("-c", "--")) or not equals:
            raise SessionEnd("42601", f"options must have the form -c name=value, got {word!r}")
        settings[name.replace("-", "_")] = value
    return settings
