"""A client for the JSON gateway of etcd 3.4 and later, and of the etcd port. Its calls block."""

import contextlib
import http.client
import socket
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec

from quorate.kernel.errors import Denied, Refused, Unreachable
from quorate.node.transfer.json_lines import EtcdKey
from quorate.node.transfer.redis_source import Login

_TIMEOUT_S: Final = 60.0
_PAGE_COUNT_MAX, _PAGE_BYTES = 2_000, 4 << 20
_LEASE_COUNT_MAX: Final = 100_000
# Codes of gRPC.
_INVALID, _NOT_FOUND, _DENIED, _EXHAUSTED, _PRECONDITION, _UNAUTHENTICATED = 3, 5, 7, 8, 9, 16
ALL_KEYS: Final = {"key": "AA==", "range_end": "AA=="}


def encoded(data: bytes) -> str:
    """Return bytes as the gateway takes them."""
    return b64encode(data).decode()


class LeaseTimes(NamedTuple):
    """The time for which a lease was granted, and what is left of it, rounded up. Both are 0 if it has ended."""

    granted_s: int
    left_s: int


class Gateway:
    """One server. Calls raise Refused if it refuses the request as such, Denied, and Unreachable for all else."""

    def __init__(self, login: Login) -> None:
        self.login = login
        self._connection = self._connect()
        self._token = ""
        # Lease → its granted time and its end, when it was first seen.
        self._leases: dict[int, tuple[int, int]] = {}

    def _connect(self) -> http.client.HTTPConnection:
        if self.login.tls is None:
            return http.client.HTTPConnection(*self.login.address, timeout=_TIMEOUT_S)
        return http.client.HTTPSConnection(*self.login.address, timeout=_TIMEOUT_S, context=self.login.tls)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def _post(self, connection: http.client.HTTPConnection, path: str, body: Any) -> http.client.HTTPResponse:
        headers = {"Authorization": self._token} if self._token else {}
        connection.request("POST", f"/v3/{path}", msgspec.json.encode(body), headers)
        return connection.getresponse()

    @contextlib.contextmanager
    def _translated(self, connection: http.client.HTTPConnection) -> Iterator[None]:
        """Close only the connection that fails. A watch ends in its own thread, while calls go on."""
        hint = "" if self.login.tls else " (if it needs TLS, use etcds:// or https://)"
        try:
            yield
        except (OSError, http.client.HTTPException) as cause:
            connection.close()
            raise Unreachable(f"no answer from etcd at {self.login.address}: {cause!r}{hint}") from cause
        except msgspec.DecodeError as cause:
            raise Unreachable(f"{self.login.address} does not answer as the JSON gateway of etcd does{hint}") from cause

    def call(self, path: str, body: Any) -> dict[str, Any]:
        """Return the response to a request. Log in first if there is a user, and again if the token has expired."""
        for is_last in (False, True):
            if self.login.user and not self._token:
                self._token = self._call(
                    "auth/authenticate", {"name": self.login.user, "password": self.login.password}
                )["token"]
            try:
                return self._call(path, body)
            except Denied:
                if is_last or not self._token:
                    raise
                self._token = ""
        raise AssertionError("the last attempt returns or raises")

    def _call(self, path: str, body: Any) -> dict[str, Any]:
        with self._translated(self._connection):
            is_reused = self._connection.sock is not None
            try:
                data = self._post(self._connection, path, body).read()
            except ConnectionError:
                if not is_reused:
                    raise
                self.close()  # the server closes idle connections; all our requests can be repeated
                data = self._post(self._connection, path, body).read()
            if data.startswith(b"CommonName of client"):  # plain text, from an etcd with users
                raise Denied(
                    f"etcd at {self.login.address} does not accept a login by certificate on its JSON gateway; "
                    "give a user with a password, and a client certificate without a common name (CN)"
                )
            return self._checked(msgspec.json.decode(data, type=dict[str, Any]))

    def _checked(self, response: dict[str, Any]) -> dict[str, Any]:
        if "error" not in response and "code" not in response:
            result: dict[str, Any] = response.get("result", response)
            return result
        error = response["error"] if isinstance(response.get("error"), dict) else response
        code, text = error.get("code", error.get("grpc_code")), f"etcd at {self.login.address}: {error.get('message')}"
        if code in (_DENIED, _UNAUTHENTICATED) or "user name is empty" in text or "authentication failed" in text:
            raise Denied(text)
        raise Refused(text) if code in (_INVALID, _NOT_FOUND, _EXHAUSTED, _PRECONDITION) else Unreachable(text)

    def revision(self) -> int:
        """Return the current revision."""
        response = self.call("kv/range", {"key": "AA==", "count_only": True})
        if "header" not in response:
            raise Unreachable(f"{self.login.address} does not answer as the JSON gateway of etcd does")
        return int(response["header"]["revision"])

    def lease_times(self, lease: int) -> LeaseTimes:
        """Return the times of a lease."""
        response = self.call("lease/timetolive", {"ID": str(lease)})
        granted_s = int(response.get("grantedTTL", 0))
        return LeaseTimes(granted_s, min(granted_s, max(0, int(response.get("TTL", 0))) + 1))

    def to_key(self, found: dict[str, Any]) -> EtcdKey:
        """Return a key in a response. `lease_ttl_s` is 0 if its lease had ended when it was first seen."""
        if (lease := int(found.get("lease", 0))) and lease not in self._leases:
            if len(self._leases) >= _LEASE_COUNT_MAX:
                self._leases.clear()
            granted_s, left_s = self.lease_times(lease)
            self._leases[lease] = granted_s, int(1_000 * (time.time() + left_s))
        key, value = b64decode(found["key"]), b64decode(found.get("value", ""))
        return EtcdKey(key, value, int(found.get("create_revision", 0)), lease, *self._leases.get(lease, (0, 0)))

    def keys(self, revision: int) -> Iterator[EtcdKey]:
        """Yield all keys as they were at a revision, in order."""
        request: dict[str, Any] = {**ALL_KEYS, "revision": str(revision), "limit": 16}
        while True:
            try:
                response = self.call("kv/range", request)
            except Refused as cause:
                if isinstance(cause, Denied) or request["limit"] == 1:
                    raise
                request["limit"] = max(1, request["limit"] // 16)  # the values are larger than those of the last page
                continue
            page = list(map(self.to_key, response.get("kvs", ())))
            yield from page
            if not response.get("more"):
                return
            fitting_count = _PAGE_BYTES * len(page) // sum(len(one.key) + len(one.value) for one in page)
            request["key"] = encoded(page[-1].key + b"\0")
            request["limit"] = max(1, min(fitting_count, 4 * len(page), _PAGE_COUNT_MAX))

    @contextlib.contextmanager
    def watch(self, revision: int) -> Iterator[Iterator[list[dict[str, Any]]]]:
        """Watch all keys from a revision on. Another thread may read the lists of events, until the block ends."""
        connection = self._connect()
        with self._translated(connection):
            response = self._post(
                connection, "watch", {"create_request": {**ALL_KEYS, "start_revision": str(revision)}}
            )
        stream = connection.sock

        def events() -> Iterator[list[dict[str, Any]]]:
            with self._translated(connection), contextlib.closing(connection), response:
                for line in response:
                    result = self._checked(msgspec.json.decode(line, type=dict[str, Any]))
                    if result.get("canceled"):
                        raise Unreachable(f"etcd at {self.login.address} has ended the watch, or compacted its history")
                    yield result.get("events", [])
            raise Unreachable(f"etcd at {self.login.address} has closed the connection")

        if stream is not None:
            stream.settimeout(None)
        try:
            yield events()
        finally:
            with contextlib.suppress(OSError):
                if stream is not None:
                    stream.shutdown(socket.SHUT_RDWR)
