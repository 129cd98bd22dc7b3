"""Moves of ranges between nodes when the topology changes: plan, stages, streams."""

from quorate.protocols.leaderless.movement.stages import Movement
from quorate.protocols.leaderless.movement.streams import Streams
