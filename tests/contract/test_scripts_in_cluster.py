"""Scripts on real nodes."""

import signal

import pytest
import redis

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_node_without_scripts_refuses_them_but_applies_those_of_others(make_cluster):
    cluster = make_cluster()
    strict = cluster.nodes[3]
    strict.path.write_text("scripts = false\n" + strict.path.read_text())
    cluster.start()
    first, second, third = (redis.from_url(f"redis://{node.redis}") for node in cluster.nodes.values())
    with first, second, third, third.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=20)
        name = first.script_load("redis.call('publish', 'news', 'hi') return redis.call('incr', 'n')")
        assert first.evalsha(name, 0) == 1
        assert subscriber.get_message(timeout=20)["data"] == b"hi"
        for is_transaction in (False, True):
            with pytest.raises(redis.ResponseError, match="disabled"):
                third.pipeline(is_transaction).evalsha(name, 0).execute()
        cluster.nodes[1].end(signal.SIGKILL)
        cluster.wait_for_leader(but=1)
        assert second.evalsha(name, 0) == 2
        assert third.get("n") == b"2"
