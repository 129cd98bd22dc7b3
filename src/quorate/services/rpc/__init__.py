"""Remote calls of methods at a known address. The registry and actors decide which address that is."""

from quorate.services.rpc.channels import Channels
from quorate.services.rpc.interface import Interface, RemoteError
from quorate.services.rpc.protection import NO_KEY, PortKey, Protection
from quorate.services.rpc.server import RPCServer
from quorate.services.rpc.wire import Call, EnvClock
