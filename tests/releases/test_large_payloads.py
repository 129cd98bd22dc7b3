"""Release 08a2ed9 refuses what refers to a large payload. So its workers leave such work, and never get a wrong value."""

import pytest

import quorate.sync
from quorate.base.common import queue_messages
from quorate.services.workflows.history import Event, to_data
from quorate.services.workflows.records import Records
from tests.releases.trees import SECOND, run_python, source_tree

READ = """
import sys, typing
from quorate.kernel.errors import BadPayload
from quorate.services.values import decode
from quorate.services.workflows.history import Event
payload, small, large = sys.stdin.buffer.read().splitlines()
for data, kind in [(payload, typing.Any), (payload, list), (payload, str), (small, Event), (large, Event)]:
    try:
        decode(data, kind, "it")
        print("read")
    except BadPayload:
        print("refused")
"""


@pytest.mark.real
@pytest.mark.slow
def test_the_last_release_reads_no_reference():
    with quorate.sync.open(":memory:") as db:
        tx = db._inner.transaction()
        events = [Event("signalled", data=to_data("x" * size, "")) for size in (500_000, 600_000)]
        rows = [Records(db._inner, "w").to_row(tx, "id", event) for event in events]
    lines = b"\n".join([queue_messages.to_reference(b"0" * 32, 2_000_000), *rows])
    output = run_python(source_tree(SECOND), "-c", READ, input=lines)
    assert output.split() == [b"refused", b"refused", b"refused", b"read", b"refused"]
