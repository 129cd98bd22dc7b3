"""A leader that was busy with expensive commands took its disk for slow, and gave up its place."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from quorate.kernel import milliseconds
from quorate.node.server.healing.slow_disk import SlowDisk


@pytest.mark.parametrize(("turn_ms", "is_slow"), [(1, True), (100, True), (400, False)])
def test_a_sync_is_slow_only_if_long_turns_do_not_explain_it(turn_ms, is_slow):
    context = MagicMock()
    context.env = SimpleNamespace(node=1, clock=SimpleNamespace(now=lambda: 0))
    context.config.timing.slow_sync_ms = 100
    context.wal.stable_ordinal = context.wal.last_ordinal = 0
    disk = SlowDisk(context)
    for _ in range(10):
        context.turn.on_ended(milliseconds(turn_ms))
        context.wal.on_synced(milliseconds(900))
    disk.look()
    context.report.assert_called_once_with(is_slow=is_slow)
