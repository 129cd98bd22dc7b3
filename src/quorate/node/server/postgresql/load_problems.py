"""What is wrong with the load of the real PostgreSQL. The rules of `monitoring/alerts.yml` have the same limits.

Each member measures by itself. The texts have no measured number, so that `quorate status` can show each text once.
"""

from collections.abc import Iterator
from typing import Final

from quorate.base.common.backend import PostgresqlInfo, Problem

_LAG_BYTES_MAX: Final = 1 << 30
_LAG_S_MAX: Final = 60
_CONNECTION_SHARE_MAX: Final = 0.9
_TRANSACTION_S_MAX: Final = 3_600
_BLOCK_S_MAX: Final = 30
# PostgreSQL refuses writes at about twice this age.
_TRANSACTION_ID_AGE_MAX: Final = 1_000_000_000


def problem(alert: str, text: str) -> Problem:
    """Return a problem that all nodes report alike. `alert` is the end of the name of its rule."""
    return Problem(f"PostgreSQL: {text}", f"QuoratePostgresql{alert}", is_of_cluster=True)


def load_problems(info: PostgresqlInfo) -> Iterator[Problem]:
    """Yield nothing for a node that has no measurement."""
    if (load := info.load) is None:
        return
    if info.is_serving and not info.can_commit:
        yield problem("Down", "commits wait, because too few standbys replicate")
    for node in info.missing_standbys:
        yield problem("StandbyBehind", f"node {node} does not replicate")
    for node, lag_bytes in sorted(load.replay_lag_bytes.items()):
        if lag_bytes > _LAG_BYTES_MAX or load.replay_lag_s[node] > _LAG_S_MAX:
            yield problem(
                "StandbyBehind", f"node {node} is over a minute or 1 GiB behind, so it would take over slowly"
            )
    if load.connection_count >= _CONNECTION_SHARE_MAX * info.session_count_max:
        yield problem("Connections", f"at least 90 % of its {info.session_count_max:,} connections are in use")
    if load.oldest_transaction_s > _TRANSACTION_S_MAX:
        yield problem("LongTransaction", f"{_transaction(load.oldest_transaction_pid)} has been open for over an hour")
    if load.longest_block_s > _BLOCK_S_MAX:
        yield problem("Blocked", f"a query has waited for over 30 s behind {_transaction(load.blocker_pid)}")
    if load.transaction_id_age > _TRANSACTION_ID_AGE_MAX:
        yield problem(
            "Wraparound", "the oldest transaction id is over a billion old; at two billion, writes are refused"
        )


def _transaction(pid: int) -> str:
    return f"the transaction of process {pid}" if pid else "a prepared transaction"
