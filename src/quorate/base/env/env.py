"""Everything outside its own memory that one node may use."""

import random
from collections.abc import Callable
from dataclasses import dataclass, field

from quorate.base.env.background import Background
from quorate.base.env.clock import Clock
from quorate.base.env.disk import Disk
from quorate.base.env.network import Network, Streams
from quorate.kernel import NodeId


@dataclass(frozen=True, kw_only=True)
class Env:
    """One node's world, real or simulated. Tasks, locks, queues and timeouts are plain asyncio.

    A crash revokes an Env before it cancels any task, so `finally` blocks of a dead node have no effect.
    """

    node: NodeId
    clock: Clock
    network: Network
    streams: Streams
    disk: Disk
    # This node's own stream; production seeds it from the operating system.
    rng: random.Random
    # True where a named fault should be injected. Always False in production; in simulation a name is active in 25 % of
    # runs, and then at 25 % of its visits.
    buggify: Callable[[str], bool]
    # Starts the tasks and periodic timers of a node.
    background: Background = field(default_factory=Background)
