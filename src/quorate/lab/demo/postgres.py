"""A private PostgreSQL that can be killed and started again."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from quorate.postgresql.programs import Programs
from quorate.postgresql.server import Server

_SETTINGS: Final = """
listen_addresses = ''
port = 5432
shared_buffers = 16MB
dynamic_shared_memory_type = mmap
"""
_SHOP: Final = b"CREATE ROLE shop LOGIN\nCREATE DATABASE shop OWNER shop\n"


class ShopPostgres(Server):
    """Has the database `shop`, whose owner `shop` is not a superuser. Its only socket is in the directory `host`."""

    def __init__(self, data: Path, host: Path, log: Path) -> None:
        super().__init__(Programs(), data, log)
        self.host = host

    def start(self, *options: str | Path) -> None:
        """Start the server, without waiting for it. The first start creates the data."""
        if not (self.data / "PG_VERSION").exists():
            self.programs.create_throwaway(self.data, _SETTINGS)
            self.programs.run("postgres", "--single", "-F", "-D", self.data, "postgres", given=_SHOP)
        super().start("-k", self.host, *options)


@contextmanager
def shop_postgres(data: Path, log: Path) -> Iterator[ShopPostgres]:
    """Yield a server that has not started, and kill it afterwards."""
    data.mkdir(mode=0o700, exist_ok=True)
    with reachable(data, Programs()) as folder, tempfile.TemporaryDirectory(prefix="quorate-postgres-") as host:
        server = ShopPostgres(folder, Path(host), log)
        server.programs.give(server.host, server.data)
        try:
            yield server
        finally:
            server.kill()


@contextmanager
def reachable(folder: Path, programs: Programs) -> Iterator[Path]:
    """Yield a folder whose parent the user of PostgreSQL can enter.

    If that user cannot reach `folder`, as below /root, this is a temporary copy, which replaces `folder` at the end.
    Copies belong to the user of this process.
    """
    folder = folder.absolute()
    if programs.can_enter(folder.parent):
        yield folder
        return
    with tempfile.TemporaryDirectory(prefix="quorate-demo-") as parent:
        Path(parent).chmod(0o711)
        copy = shutil.copytree(folder, Path(parent, folder.name))
        try:
            yield copy
        finally:
            shutil.rmtree(folder)
            shutil.move(copy, folder)
