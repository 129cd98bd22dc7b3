"""The rules that a script carries in the log keep their meaning."""

import pytest

from quorate.node.store import Command, User, access


@pytest.mark.parametrize(("rules", "allowed_in"), [("+eval +@stream", 3), ("+@all -@stream", 2)])
@pytest.mark.parametrize("store_format", [2, 3])
def test_xinfo_is_a_stream_command_from_format_3_on(driven, rules, allowed_in, store_format):
    driven.store.set_initial_format(store_format)
    driven.do("XADD events * n 1")
    guard = access.Guard(User("ann", ["~*", *rules.split()]), ())
    call = access.confined([b"EVAL", b"return redis.call('XINFO', 'GROUPS', 'events')", b"0"], guard)
    reply = driven.send(Command(0, call))
    assert reply == [] if store_format == allowed_in else "no permissions to run the 'xinfo'" in reply.text
