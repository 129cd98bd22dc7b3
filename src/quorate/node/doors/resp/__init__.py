"""The Redis port: serves RESP2 and RESP3 for a backend."""

from quorate.node.doors.resp.config import RespConfig
from quorate.node.doors.resp.parser import RequestParser
from quorate.node.doors.resp.server import RespServer
from quorate.node.doors.resp.version import REDIS_VERSION
from quorate.node.doors.resp.wire import RESP2, RESP3, DoorReply, Push, Verbatim, encode

__all__ = [
    "REDIS_VERSION",
    "RESP2",
    "RESP3",
    "DoorReply",
    "Push",
    "RequestParser",
    "RespConfig",
    "RespServer",
    "Verbatim",
    "encode",
]
