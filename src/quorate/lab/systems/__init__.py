"""Adapters for the systems that a trial can test.

An adapter must keep these rules:

- Take every address between nodes from `links.route`, or network faults have no effect.
- Raise a `DefiniteError` only if the operation certainly did not happen. Check your client library: common ones send
  again after a reconnect, or cancel a statement after a timeout.
- Close the connection after a timeout, or the late answer is taken for the next one.
"""

from quorate.lab.processes import Children
from quorate.lab.systems.base import SIGNALS, Client, Leadership, Signal, System
from quorate.lab.systems.etcd import EtcdClient, EtcdSystem
from quorate.lab.systems.external_system import AttachedSystem
from quorate.lab.systems.postgres import PostgresSystem
from quorate.lab.systems.postgres_client import PostgresClient
from quorate.lab.systems.process_system import StartedSystem
from quorate.lab.systems.quorate import CARTS_DATABASE, QuorateSystem
from quorate.lab.systems.redis import RedisSystem
from quorate.lab.systems.redis_client import RedisClient
from quorate.lab.systems.registry import SYSTEM_NAMES, make_system
from quorate.lab.systems.zookeeper import ZooKeeperSystem
