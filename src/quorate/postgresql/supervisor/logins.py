"""How this node logs in at its own server and at those of the others, with its certificates."""

import re
import ssl
import stat
from dataclasses import replace
from pathlib import Path

from quorate.base.env import Address, parse_address
from quorate.postgresql.addresses import current_addresses
from quorate.postgresql.channel import Setup, passfile_name
from quorate.postgresql.health import limits
from quorate.postgresql.record import Record
from quorate.postgresql.session import (
    NO_LIBRARIES,
    NO_TIMEOUTS,
    OWN_ROLE,
    Login,
    password_of,
)
from quorate.postgresql.supervisor.home import Home


class Logins:
    """Those of the cluster's own role."""

    def __init__(self, setup: Setup, home: Home, secret: str) -> None:
        self._setup, self._home = setup, home
        listen = parse_address(setup.server, "postgresql.server")
        address = Address({"0.0.0.0": "127.0.0.1", "::": "::1"}.get(listen.host, listen.host), listen.port)
        self.own = Login(address, OWN_ROLE, password_of(OWN_ROLE, secret))
        self.tls: ssl.SSLContext | None = None
        # Rises whenever `tls` is replaced.
        self.certificate_count = 0

    def install_certificates(self) -> bool:
        """Copy the files of TLS to where the server can read them. Return whether they have changed."""
        setup, has_changed = self._setup, False
        if not setup.certificate:
            return False
        sources = {"server.pem": setup.certificate, "server.key": setup.key, "authority.pem": setup.authority}
        contents = {self._home.path / name: Path(source).read_bytes() for name, source in sources.items()}
        # This raises for a key that does not match yet, because an operator is still copying the files.
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(setup.certificate, setup.key, password="")
        for path, content in contents.items():
            # PostgreSQL refuses a key that others can read.
            if not path.exists() or path.read_bytes() != content or path.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                self._home.write(path, content)
                has_changed = True
        if has_changed or self.tls is None:
            context = ssl.create_default_context(cafile=setup.authority)
            # The certificate may lack a host that was added later. The server also proves that it has the password.
            context.check_hostname = False
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            self.tls = context
            self.certificate_count += 1
        return has_changed

    def require_certificates(self) -> None:
        """Install the files if the folder was deleted. Otherwise keep them, because the sources may be half renewed."""
        if self.tls is None or not (self._home.path / "authority.pem").exists():
            self.install_certificates()

    def at(self, record: Record, *, node: int = 0, is_replication: bool = False) -> Login:
        """Return the login at the server of a node, by default at the primary."""
        address = parse_address(record.nodes[node or record.primary].server, "the address of a server")
        return replace(self.own, address=address, tls=self.tls, is_replication=is_replication)

    def passfile(self, epoch: int) -> Path:
        """Return the file with the password for an epoch. A primary asks its standbys whether they still have it."""
        return self._home.path / passfile_name(epoch)

    def source(self, record: Record, name: str) -> str:
        """Allow the programs of PostgreSQL to log in at the primary under a name, and return their `conninfo`.

        Each epoch has its own file with the password, which the next fence deletes. A receiver that starts with
        outdated settings thus cannot log in.
        """
        self.require_certificates()  # a clone comes before a start
        passfile = self.passfile(record.epoch)
        self._home.write(passfile, f"*:*:*:{OWN_ROLE}:{self.own.password}\n")
        address = self.at(record).address
        words = {
            "host": address.host,
            "port": address.port,
            "user": OWN_ROLE,
            "passfile": passfile,
            "dbname": "postgres",
            "options": f"{NO_TIMEOUTS} {NO_LIBRARIES}",
        }
        if hosts := current_addresses(address.host):  # libpq would ask the name server for each connection
            words |= {"host": ",".join(address.host for _ in hosts), "hostaddr": ",".join(hosts)}
        words |= {"application_name": name, "connect_timeout": limits.CONNECT_S, "gssencmode": "disable"}
        if self.tls is None:
            words["sslmode"] = "disable"
        else:
            words |= {"sslmode": "verify-ca", "sslrootcert": self._home.path / "authority.pem"}
            # Otherwise libpq looks in the home directory of this process, which the user of the server may not read.
            words |= {"sslcert": self._home.path / "no-certificate", "channel_binding": "require"}
        escaped = {key: re.sub(r"['\\]", r"\\\g<0>", str(value)) for key, value in words.items()}
        return " ".join(f"{key}='{value}'" for key, value in escaped.items())
