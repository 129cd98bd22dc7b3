"""Copies a restored directory from one host to another, before their nodes run.

It uses the peer port and the certificates of the nodes, so it needs no other opening in a firewall, and no login
between the hosts. After a greeting, each message has its length before it:

    sender      an `_Offer`
    receiver    the indexes of the files that it lacks
    sender      the compressed blocks of those files
    receiver    an empty message, once all is on its disk

A file gets its name only when it is synced, so an interrupted copy continues with the files that are missing.
"""

import os
import shutil
import socket
import ssl
import stat
import struct
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path, PurePosixPath
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.env import parse_address
from quorate.base.runtime import client_context, replace_file, server_context, sync_directory
from quorate.base.system.operating_system import sync_file
from quorate.kernel.errors import Corrupt, Unreachable
from quorate.node.backups.compression import compress, decompress
from quorate.node.backups.progress import Progress
from quorate.node.server import Config

_LENGTH: Final = struct.Struct(">I")
_BLOCK_BYTES: Final = 1 << 20
# The two programs are started at the same time.
_MEETING_S_MAX: Final = 120.0
_GREETING_S_MAX: Final = 10.0
_SILENCE_S_MAX: Final = 300.0


class _Entry(NamedTuple):
    name: str
    mode: int
    size_bytes: int


class _Offer(msgspec.Struct):
    # Names one result of a restore. The files of another one are useless.
    token: str
    # Parents come first.
    entries: list[_Entry]


def _greeting(config: Config, receiver: int) -> bytes:
    """Nodes of the old cluster have the same certificates, and may dial this port too."""
    return f"quorate restore 1 {config.cluster} {receiver}\n".encode()


def _write(connection: socket.socket, data: bytes) -> None:
    connection.sendall(_LENGTH.pack(len(data)) + data)


def _read_exactly(connection: socket.socket, size_bytes: int) -> bytes:
    data = bytearray()
    while len(data) < size_bytes:
        if not (piece := connection.recv(min(size_bytes - len(data), _BLOCK_BYTES))):
            raise ConnectionError("the other host has closed the connection")
        data += piece
    return bytes(data)


def _read(connection: socket.socket) -> bytes:
    return _read_exactly(connection, *_LENGTH.unpack(_read_exactly(connection, _LENGTH.size)))


def send(config: Config, receiver: int, folders: Mapping[str, Path], *, token: str) -> None:
    """Send some folders, by their places in the copy. Return when the receiver has synced them."""
    paths = {
        str(place / path.relative_to(folder)): path
        for place, folder in ((PurePosixPath(name), folder) for name, folder in folders.items())
        for path in (folder, *sorted(folder.rglob("*")))
    }
    entries = [_Entry(name, (status := path.lstat()).st_mode, status.st_size) for name, path in paths.items()]
    with _dial(config, receiver) as connection:
        _write(connection, msgspec.msgpack.encode(_Offer(token, entries)))
        for index in msgspec.msgpack.decode(_read(connection), type=list[int]):
            with paths[entries[index].name].open("rb") as file:
                while block := file.read(_BLOCK_BYTES):
                    _write(connection, compress(block))
        _read(connection)


def _dial(config: Config, receiver: int) -> ssl.SSLSocket:
    address, deadline = parse_address(config.peers[receiver], "peers"), time.monotonic() + _MEETING_S_MAX
    while True:
        try:
            plain = socket.create_connection(address, _GREETING_S_MAX)
            break
        except OSError as cause:
            if time.monotonic() > deadline:
                raise Unreachable(f"it does not reach {address} ({cause}); check the firewall") from cause
            time.sleep(0.2)
    plain.settimeout(_SILENCE_S_MAX)
    connection = client_context(*config.tls.files).wrap_socket(plain, server_hostname=address.host)
    connection.sendall(_greeting(config, receiver))
    return connection


def _accept(config: Config, sender: int) -> ssl.SSLSocket:
    address, deadline = parse_address(config.listen.peer, "listen.peer"), time.monotonic() + _MEETING_S_MAX
    context, greeting = server_context(*config.tls.files), _greeting(config, config.node)
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    with socket.create_server(address, family=family) as listener:
        while (left_s := deadline - time.monotonic()) > 0:
            listener.settimeout(left_s)
            with suppress(OSError), ExitStack() as refused:
                plain = refused.enter_context(listener.accept()[0])
                plain.settimeout(_GREETING_S_MAX)
                connection = refused.enter_context(context.wrap_socket(plain, server_side=True))
                certificate: Any = connection.getpeercert()
                is_sender = (("commonName", f"node-{sender}"),) in certificate["subject"]
                if is_sender and _read_exactly(connection, len(greeting)) == greeting:
                    refused.pop_all()
                    connection.settimeout(_SILENCE_S_MAX)
                    return connection
    raise Unreachable(f"the host of node {sender} has not connected to port {address.port}; check the firewall")


def receive(config: Config, sender: int, workplace: Path, name: str, show: Callable[[str], None]) -> None:
    """Write the copy to the folder `name` in a workplace. This empties a workplace that has another restore."""
    with _accept(config, sender) as connection:
        offer, target = msgspec.msgpack.decode(_read(connection), type=_Offer), workplace / name
        for entry in offer.entries:
            is_inside = not entry.name.startswith("/") and ".." not in entry.name.split("/")
            if not is_inside or not (stat.S_ISDIR(entry.mode) or stat.S_ISREG(entry.mode)):
                raise Corrupt(f"the restore has {entry.name}, which is neither one of its files nor one of its folders")
        _begin(workplace, offer.token)
        folders = [entry for entry in offer.entries if stat.S_ISDIR(entry.mode)]
        for entry in folders:
            (target / entry.name).mkdir(exist_ok=True)
            (target / entry.name).chmod(entry.mode & 0o777)
        missing = {index: entry for index, entry in enumerate(offer.entries) if not (target / entry.name).exists()}
        _write(connection, msgspec.msgpack.encode(list(missing)))
        progress, done_bytes, total_bytes = Progress(show), 0, sum(entry.size_bytes for entry in missing.values())
        for entry in missing.values():
            with (workplace / "partial").open("wb") as file:
                while file.tell() < entry.size_bytes:
                    done_bytes += file.write(decompress(_read(connection)))
                    progress.tell(f"copying from node {sender}", done_bytes, total_bytes, "bytes")
                file.flush()
                os.fchmod(file.fileno(), entry.mode & 0o777)
                sync_file(file.fileno())
            (workplace / "partial").replace(target / entry.name)
        for folder in (*(target / entry.name for entry in folders), workplace, workplace.parent):
            sync_directory(folder)
        _write(connection, b"")


def _begin(workplace: Path, token: str) -> None:
    note = workplace / "token"
    if note.exists() and note.read_text() == token:
        return
    note.unlink(missing_ok=True)
    shutil.rmtree(workplace)
    workplace.mkdir()
    sync_directory(workplace.parent)
    replace_file(note, token.encode())
