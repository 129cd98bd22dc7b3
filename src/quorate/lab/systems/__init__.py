"""Adapters for the systems that a trial can test."""

from quorate.lab.processes import Children
from quorate.lab.systems.base import SIGNALS, Client, Leadership, Signal, System
from quorate.lab.systems.etcd import EtcdSystem
from quorate.lab.systems.external_system import AttachedSystem
from quorate.lab.systems.quorate import QuorateSystem
from quorate.lab.systems.redis import RedisSystem
from quorate.lab.systems.registry import SYSTEM_NAMES, make_system
