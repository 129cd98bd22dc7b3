"""The etcd port: version 3 of etcd's API, as gRPC and as JSON on one address. Needs the extra `etcd`.

`server` accepts connections; `grpc` and `gateway` turn their bytes into calls; `service` answers the calls, mostly by
sending them to the state machine (`store/etcd`).
"""

from quorate.doors.etcd.replica import Replica
from quorate.doors.etcd.server import EtcdServer
