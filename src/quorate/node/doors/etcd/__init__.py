"""The etcd port: version 3 of etcd's API, as gRPC and as JSON on one address. Needs the extra `etcd`.

`server` accepts connections; `grpc` and `gateway` turn their bytes into calls; `service` answers the calls, mostly by
sending them to the state machine (`node/store/etcd`).

The keys are records in the first group, because Redis keys have no history and the times of ranges are not consecutive.
The users are separate too, so that `root` cannot set the passwords of Redis users. Frames and messages are our own
code, including the limits against hostile HTTP/2: the threads of grpcio cannot be simulated, and h2 costs more than the
rest of a write. The C code of protobuf is no faster, because its messages must still be converted.
"""

from quorate.node.doors.etcd.replica import Replica
from quorate.node.doors.etcd.server import EtcdServer
