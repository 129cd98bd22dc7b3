"""Protocol servers of a node: Redis (RESP) and HTTP."""

from quorate.node.doors.http import HttpConfig, HttpServer
from quorate.node.doors.resp import RespConfig, RespServer
