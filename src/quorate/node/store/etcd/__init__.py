"""The data of the etcd port as part of the replicated state: keys with history, leases, users and roles.

All records are in the system database, which Redis clients cannot select. So checkpoints, snapshots and backups
contain them without knowing them.

Source: etcd 3.5, "etcd API" and "Data model". Deviations: docs/keys/etcd-port.md.
"""

from quorate.node.store.etcd import messages
from quorate.node.store.etcd.auth import Credentials, Rights, accounts_of, rights_of
from quorate.node.store.etcd.calls import CLIENT_URL, METHODS, command_of, execute
from quorate.node.store.etcd.errors import AGAIN, Code, EtcdError
from quorate.node.store.etcd.history import History, Span, span_of
from quorate.node.store.etcd.keys import EACH_COUNT_MAX, check_request, operations_of
from quorate.node.store.etcd.leases import all_leases
