"""The names of metrics in release 0.1.0."""

from typing import Final

OLD_METRICS: Final = frozenset(
    """
    batches checkpoints client_received_bytes client_sent_bytes command_errors commands frames_dropped
    link_received_bytes link_sent_bytes log_blocks lost_in_leader_change malformed overloaded peers_refused reads
    snapshots_received snapshots_sent timed_out writes keyspace_checkpoints keyspace_delivered
    keyspace_entropy_abandoned keyspace_entropy_agreed keyspace_entropy_compared keyspace_entropy_declined
    keyspace_entropy_divergent keyspace_entropy_refused keyspace_failed keyspace_hinted keyspace_in_doubt
    keyspace_malformed keyspace_purged keyspace_reads keyspace_reconciled keyspace_refused keyspace_repair
    keyspace_swim_refused keyspace_writes
    """.split()  # noqa: SIM905
)
"""Counters that were gauges without the suffix `_total`. `/metrics/deprecated` shows them under both names."""
