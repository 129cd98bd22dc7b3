"""The table [postgresql] of a configuration."""

import msgspec

from quorate.postgresql.setting_syntax import unquoted
from quorate.postgresql.settings import READER_DELAYS, why_refused


class Postgresql(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[postgresql]: a [real PostgreSQL](../postgresql/README.md), which `quorate serve` and `quorate up` run."""

    # Where applications connect, as host:port. It leads to the primary. "": this node runs no PostgreSQL.
    listen: str = ""
    # Where the server of this node listens, for the other nodes. They use this port and the host in [peers].
    server: str = ""
    # The [read port](../postgresql/reports.md), for reports on standbys, as host:port. "": there is none.
    read_listen: str = ""
    # A reader on this node's standby whose transaction is older is ended. Greater: more dead rows on the primary.
    read_transaction_ms_max: int = 3_600_000
    # The folder of `postgres` and `initdb`; for a major upgrade, two folders with a colon between them. Default:
    # that of the PATH, and those of the packages of Debian and Red Hat.
    programs: str = ""
    # The password of the role `app`, or its SCRAM form. Only the first start uses it. "": there is no such role.
    app_password: str = ""
    # A certificate that is valid for the hosts of all nodes, from `tls.authority`. With it, clients must use TLS.
    certificate: str = ""
    # Its private key.
    key: str = ""
    # Sessions of applications, through all ports together. Above: refused. The setting max_connections prevails.
    session_count_max: int = 200
    # The processes that move the bytes of the port, each on at most one core. 0: one for every two cores, at most 8.
    relay_count: int = 0
    # A primary that is silent for this time is replaced. Greater: longer outages, and fewer failovers in a network that
    # loses packets.
    suspect_after_ms: int = 2_000
    # Requests in progress get this long before a switchover or a stop. Greater: new connections wait longer, so raise
    # their `connect_timeout` by as much.
    drain_ms: int = 2_000
    # Settings of PostgreSQL for this node alone, from its next start on: name → value. They prevail over those of
    # `quorate postgresql settings`.
    settings: dict[str, str | int | float | bool] = {}

    def __post_init__(self) -> None:
        if bool(self.listen) != bool(self.server):
            raise ValueError("listen and server are needed together")
        if self.read_listen and not self.listen:
            raise ValueError("read_listen needs listen and server")
        if not 1_000 <= self.read_transaction_ms_max <= 7 * 86_400_000:
            raise ValueError(f"read_transaction_ms_max must be from 1 s to 7 days, got {self.read_transaction_ms_max}")
        if bool(self.certificate) != bool(self.key):
            raise ValueError("certificate and key are needed together")
        if not (self.app_password.isascii() and self.app_password.isprintable()):
            raise ValueError("app_password must be printable ASCII; change it later with ALTER ROLE")
        ranges = ("session_count_max", 1, 10_000), ("relay_count", 0, 32), ("suspect_after_ms", 500, 600_000)
        for key, least, most in (*ranges, ("drain_ms", 1_500, 10_000)):
            if not least <= getattr(self, key) <= most:
                raise ValueError(f"{key} must be from {least} to {most}, got {getattr(self, key)}")
        for name, value in self.setting_texts.items():
            if reason := why_refused(name, value):
                raise ValueError(f"settings.{name}: {reason}")
            if self.read_listen and name in READER_DELAYS:
                raise ValueError(f"settings.{name}: with read_listen it is fixed, so that readers delay no failover")

    @property
    def addresses(self) -> tuple[str, str, str]:
        """Where it listens; each may be empty."""
        return self.listen, self.server, self.read_listen

    def relay_count_for(self, core_count: int) -> int:
        """Return the number of relays. For the smallest statements, they need about as many cores as the server."""
        return self.relay_count or max(1, min(core_count // 2, 8))

    @property
    def setting_texts(self) -> dict[str, str]:
        """The settings, with values as PostgreSQL reads them."""
        texts = {name: str(value) for name, value in self.settings.items()}
        return {name: text if (inner := unquoted(text)) is None else inner for name, text in texts.items()}
