"""Protocol servers of a node: Redis (RESP) and HTTP."""

from quorate.doors.http import HttpConfig, HttpServer
from quorate.doors.resp import RespConfig, RespServer
