"""How much of the heap a node uses for data that a checkpoint does not release."""

from quorate.node.server.config import Config


def held_log_bytes_max(config: Config) -> int:
    """Return how much checkpointed log a keyspace in ranges, or a group without Raft, keeps for peers behind it."""
    return max(2 * config.storage.checkpoint_log_bytes, 128 << 20)


def leaderless_bytes_max(config: Config) -> int:
    """Return the size of the cells of one leaderless keyspace above which a node refuses writes to it."""
    return max(16 * config.storage.checkpoint_log_bytes, 2 << 30)
