"""The Redis port: serves RESP2 and RESP3 for a backend."""

from quorate.doors.resp.config import RespConfig
from quorate.doors.resp.parser import RequestParser
from quorate.doors.resp.server import RespServer
from quorate.doors.resp.version import REDIS_VERSION
from quorate.doors.resp.wire import RESP2, RESP3, DoorReply, Push, Verbatim, encode
from quorate.kernel.deprecation import keep_old_names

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

keep_old_names(__name__)
