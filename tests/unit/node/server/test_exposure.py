"""A node is open to the network only if its file declares that."""

import asyncio

import pytest

import quorate
from quorate.kernel.errors import ConfigError
from quorate.node.server import parse
from quorate.node.server.config.loader import require_protection

TLS = 'tls = { certificate = "c", key = "k", authority = "a" }'
POSTGRESQL = 'postgresql = { listen = "db1:5432", server = "db1:7280" }'


@pytest.mark.parametrize(
    ("lines", "remedy"),
    [
        ('listen.redis = "0.0.0.0:1"', "set `password`"),
        ('listen.http = "[::]:1"', "set `password`"),
        ('listen.etcd = "db1:1"', "set `password`"),
        ('listen.redis = "10.0.0.1:1"; password = "p"; access.users.default = "nopass"', "set `password`"),
        ('listen.peer = "10.0.0.1:1"; password = "p"', r"set \[tls\]"),
        (POSTGRESQL, "set postgresql.certificate"),
        ('listen.redis = "0.0.0.0:1"; password = "p"', None),
        ('listen.redis = "0.0.0.0:1"; access.users.default = "off"', None),
        (f'listen.peer = "db1:1"; {TLS}', None),
        ('listen = { peer = "localhost:1", redis = "[::1]:2", http = "127.0.0.2:3" }', None),
    ],
)
def test_each_port_beyond_loopback_needs_its_protection_or_the_declaration(lines, remedy):
    text = f'node = 1; data = "d"; peers.1 = "db1:1"; {lines}'.replace("; ", "\n")
    require_protection(parse(f"trusted_network = true\n{text}"), name="n.toml")
    if remedy is None:
        require_protection(parse(text), name="n.toml")
        return
    with pytest.raises(ConfigError, match=f"n.toml: .*{remedy}.*: trusted_network = true"):
        require_protection(parse(text), name="n.toml")


def test_a_program_that_joins_beyond_loopback_declares_it_too(tmp_path):
    async def main():
        async with quorate.join(tmp_path, name="c", node=1, peers={1: "db1.invalid:7100"}):
            pass

    with pytest.raises(ConfigError, match="trusted_network=True"):
        asyncio.run(main())
