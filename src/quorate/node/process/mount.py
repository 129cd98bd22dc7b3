"""Keeps a node whose volume is not mounted from healing onto the disk below it."""

import os
from pathlib import Path

from quorate.kernel.errors import ConfigError, StorageError
from quorate.node.server import Config


def require_mount(config: Config) -> None:
    """Raise StorageError unless `storage.mount` is mounted, and ConfigError if the data is elsewhere."""
    if not config.storage.mount:
        return
    mount = Path(config.storage.mount).resolve()
    # This compares devices. The table of mounts would not do: systemd binds each writable directory onto itself.
    if not os.path.ismount(mount):
        raise StorageError(
            f"storage.mount: no volume is mounted at {mount}. Mount it and start the node again; nothing was written"
        )
    if not Path(config.data).resolve().is_relative_to(mount):
        raise ConfigError(f"storage.mount: the data directory {config.data} is not below {mount}")
