"""Systems under test by their command-line names."""

import difflib
from collections.abc import Callable, Mapping
from functools import partial

from quorate.kernel import errors
from quorate.lab.systems.base import System
from quorate.lab.systems.etcd import EtcdPortSystem, EtcdSystem
from quorate.lab.systems.external_system import AttachedSystem
from quorate.lab.systems.galera import GaleraSystem
from quorate.lab.systems.nats import NATSSystem
from quorate.lab.systems.patroni import PatroniSystem
from quorate.lab.systems.postgres import PostgresSystem
from quorate.lab.systems.quorate import QuorateSystem
from quorate.lab.systems.quorate_postgresql import QuoratePostgresqlSystem
from quorate.lab.systems.rabbitmq import RabbitMQSystem
from quorate.lab.systems.redis import RedisSystem
from quorate.lab.systems.sentinel import SentinelSystem
from quorate.lab.systems.urls import is_url, parse_cluster_url
from quorate.lab.systems.zookeeper import ZooKeeperSystem
from quorate.protocols.ordering import DESIGNS

_MAKERS: Mapping[str, Callable[[], System]] = {
    "quorate": QuorateSystem,
    "quorate-etcd": EtcdPortSystem,
    "quorate-postgresql": QuoratePostgresqlSystem,
    "redis": RedisSystem,
    "redis-sentinel": SentinelSystem,
    "etcd": EtcdSystem,
    "etcd-serializable": partial(EtcdSystem, is_serializable=True),
    "zookeeper": ZooKeeperSystem,
    "zookeeper-local": partial(ZooKeeperSystem, syncs=False),
    "postgres": PostgresSystem,
    "postgres-async": partial(PostgresSystem, is_synchronous=False),
    "nats": NATSSystem,
    "nats-direct": partial(NATSSystem, is_direct=True),
    "valkey": partial(RedisSystem, program_name="valkey-server"),
    "patroni": PatroniSystem,
    "galera": GaleraSystem,
    "rabbitmq": RabbitMQSystem,
}

SYSTEM_NAMES: tuple[str, ...] = tuple(_MAKERS)


def make_system(name: str) -> System:
    """Return a new adapter for a system name, for a design of Quorate, or for the URL of a running cluster.

    Raises:
        UsageError: unknown system (the message suggests the closest name) or unsupported URL.
    """
    if is_url(name):
        return AttachedSystem(parse_cluster_url(name))
    if name.partition(":")[0] in DESIGNS:
        return QuorateSystem(design=name)
    maker = _MAKERS.get(name)
    if maker is None:
        near = difflib.get_close_matches(name, SYSTEM_NAMES, n=1)
        hint = f"; did you mean {near[0]}?" if near else ""
        raise errors.UsageError(f"unknown system {name!r} (known: {', '.join(SYSTEM_NAMES)}){hint}")
    return maker()
