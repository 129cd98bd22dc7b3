"""What a node and the processes of its PostgreSQL port both know."""

from typing import Final

import msgspec

NUMBER_BYTES: Final = 8
"""The node passes each socket with a number of this size. Later messages name the connection by that number."""
CONNECTION_NAME: Final = "postgresql-port"
"""CLIENT LIST shows this name for the connections that the processes of the port have to the Redis port."""


class PortSettings(msgspec.Struct, frozen=True):
    """What a process of the port needs of the node's configuration. It has no password."""

    # The Redis ports of the cluster, that of the node first.
    url: str
    # The node's certificate, key and authority; empty without TLS.
    tls_files: tuple[str, str, str]
    # What the Redis port demands. This port leads there, so it must not demand less.
    needs_tls: bool
    needs_certificate: bool
    memory_bytes_max: int
    # Temporary files leave this much of their disk.
    free_bytes_min: int
    # `CONNECTION_NAME`, a colon and a secret. By this name the node knows the connections of its own port.
    connection_name: str = ""
