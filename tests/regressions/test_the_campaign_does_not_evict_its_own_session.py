"""The client of sessions opened new ones while its own request had no answer, and then reported the eviction."""

import asyncio
import random
from collections import Counter

import pytest

from quorate.kernel import RequestKey
from quorate.lab.campaigns.exercises import Sessions
from quorate.lab.campaigns.options import Failed
from quorate.node.store.state import sessions


class Direct(Sessions):
    """Uses a table without a cluster, and loses the replies to one request of the active client in ten steps."""

    def __init__(self, lost_sequence, table_count_max=Sessions.TABLE_COUNT_MAX):
        super().__init__(None, random.Random(1))
        self.table, self.counters = sessions.Sessions(table_count_max), Counter()
        self.losses = Counter({(self._client, lost_sequence): 10})

    def apply(self, client, sequence, key):
        def increment():
            self.counters[key] += 1
            return self.counters[key]

        if sequence == 0:
            return self.table.open(client)
        return self.table.apply_once(RequestKey(client, sequence), increment, 4)

    async def ask(self, _connection, *requests):
        replies = [self.apply(int(client), int(sequence), key) for _, client, sequence, _, key in requests]
        if self.losses[first := (int(requests[0][1]), int(requests[0][2]))]:
            self.losses[first] -= 1
            return [TimeoutError()] * len(replies)
        return replies

    async def make_steps(self, count):
        for _ in range(count):
            await self.step(None)


@pytest.mark.parametrize("lost_sequence", [1, 3])
def test_the_session_outlasts_lost_replies(lost_sequence):
    client = Direct(lost_sequence)
    asyncio.run(client.make_steps(30))
    assert client.counters[b"{session}old"] == 20


def test_an_early_eviction_is_reported():
    with pytest.raises(Failed, match="active client was forgotten"):
        asyncio.run(Direct(3, table_count_max=1).make_steps(2))
