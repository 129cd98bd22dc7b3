"""Gives the port of a program the login and the encryption of its connection to the cluster.

A port requires a random secret, and has a certificate that it has made itself. Its record in the registry has the
secret and the hash of the certificate. So exactly the users who may read that record can call it, no service sees the
password of a caller, and calls need no cluster. The secret changes regularly, so that a removed user loses its access.
"""

import hmac
import secrets
import ssl
from contextlib import suppress
from functools import cache
from typing import Final

import msgspec

from quorate.client import Database
from quorate.kernel import seconds
from quorate.kernel.errors import QuorateError

_ROTATION_INTERVAL: Final = seconds(300)


class PortKey(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a caller needs. These are further fields in the record of an instance."""

    secret: str = ""
    # SHA-256 of the port's own certificate.
    pin: str = ""


NO_KEY: Final = PortKey()


class Protection:
    """That of one port. `tls` is the context of the program, if it has given one."""

    def __init__(self, db: Database, tls: ssl.SSLContext | None) -> None:
        self.key, self.tls = NO_KEY, tls
        self._executor = db.executor
        self._previous = ""
        self._rotated_at = db.executor.env.clock.now()

    async def begin(self) -> None:
        """Protect the port if the connection has a login or TLS, unless the cluster says that ports stay open."""
        executor, setting, pin = self._executor, "on", ""
        tls = getattr(executor, "_tls", None)
        if tls is None and not getattr(executor, "_password", ""):
            return
        with suppress(QuorateError):
            setting = msgspec.json.decode(await executor.admin([b"STATUS"]))["protect_calls"]
        if setting != "off":
            if tls is not None and self.tls is None:
                self.tls, pin = tls.for_own_port()
            self.key = PortKey(secrets.token_urlsafe(16), pin)
            self._previous = self.key.secret

    def maybe_rotate(self) -> bool:
        """Choose the next secret if that is due. The current one must be in the registry."""
        now = self._executor.env.clock.now()
        if is_due := bool(self.key.secret) and now - self._rotated_at > _ROTATION_INTERVAL:
            self._previous, self._rotated_at = self.key.secret, now
            self.key = PortKey(secrets.token_urlsafe(16), self.key.pin)
        return is_due

    def admits(self, secret: str) -> bool:
        """Return whether a call may run."""
        known = (self.key.secret, self._previous)
        return not self.key.secret or any(hmac.compare_digest(secret.encode(), one.encode()) for one in known)


@cache
def pinning_context() -> ssl.SSLContext:
    """Return the context for a port with a pin, which the caller must compare before it sends anything."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode, context.minimum_version = False, ssl.CERT_NONE, ssl.TLSVersion.TLSv1_3
    return context
