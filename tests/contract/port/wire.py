"""Raw messages, for a server or for a session of the port in this process."""

import contextlib
import io
import os
import socket
import struct

from quorate.sim.postgres.backend import fields_of, message
from quorate.sql.port.databases import SessionLogin
from quorate.sql.port.messages import MessageSocket, SessionEnd
from quorate.sql.port.protocol import Conversation
from quorate.sql.port.signals import SessionSignals

SYNC = message(b"S", b"")
COPY_DONE = message(b"c", b"")


def query(text):
    return message(b"Q", f"{text}\0".encode())


def parse(text, name="", oids=()):
    return message(b"P", f"{name}\0{text}\0".encode() + struct.pack(f"!H{len(oids)}I", len(oids), *oids))


def bind(*values, name="", portal="", given=0, wanted=0):
    fields = b"".join(b"\xff" * 4 if one is None else len(one).to_bytes(4) + one for one in values)
    head = f"{portal}\0{name}\0".encode() + struct.pack("!HHH", 1, given, len(values))
    return message(b"B", head + fields + struct.pack("!HH", 1, wanted))


def describe(target):
    return message(b"D", f"{target}\0".encode())


def execute(portal="", count=0):
    return message(b"E", f"{portal}\0".encode() + count.to_bytes(4))


def extended(text, *values, oids=(), **formats):
    return parse(text, oids=oids) + describe("S") + bind(*values, **formats) + execute()


def copy_in(text, *pieces):
    return query(text) + b"".join(message(b"d", one) for one in pieces) + COPY_DONE


def messages_in(stream):
    """Yield the messages up to the next ReadyForQuery, or to the end."""
    while head := stream.read(5):
        yield head[:1], stream.read(int.from_bytes(head[1:]) - 4)
        if head.startswith(b"Z"):
            return


def _type(oid):
    return oid if oid < 16_384 else "defined"


def comparable(kind, body):
    """Leave out the wording of errors, and the numbers that each server assigns itself."""
    if kind in b"EN":
        return kind, fields_of(body)["C"]
    if kind == b"t":
        return kind, [_type(oid) for (oid,) in struct.iter_unpack("!I", body[2:])]
    if kind != b"T":
        return kind, body
    columns = []
    rest = body[2:]
    while rest:
        name, _, rest = rest.partition(b"\0")
        oid, *numbers = struct.unpack("!6xIhih", rest[:18])
        columns.append((name, _type(oid), *numbers))
        rest = rest[18:]
    return kind, columns


def exchange(connection, request):
    """Send a request on the socket of a connection of psycopg, and return the answer."""
    with socket.socket(fileno=os.dup(connection.fileno())) as raw, raw.makefile("rb") as stream:
        raw.settimeout(120)
        raw.sendall(request)
        return list(messages_in(stream))


class LocalSession:
    """Is its own socket, so that it also runs in the simulator."""

    def __init__(self, client, database="postgres"):
        self._sent = bytearray()
        login = SessionLogin(client, database, {}, 1, lambda *_question: 0)
        self._conversation = Conversation(MessageSocket(self), login, SessionSignals())
        self.close = self._conversation.close
        self.sendall = self._sent.extend

    def exchange(self, request):
        self.recv = io.BytesIO(request).read
        self._sent.clear()
        with contextlib.suppress(SessionEnd):
            self._conversation.run()
        stream = io.BytesIO(self._sent)
        _greeting, *answers = iter(lambda: list(messages_in(stream)), [])
        return [one for answer in answers for one in answer]
