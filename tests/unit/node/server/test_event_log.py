"""The format and the rate limit of a node's log."""

import io
import json
import logging

from quorate.node.server import EventLog


def test_a_flood_is_counted_and_hides_no_other_event():
    handler = EventLog(io.StringIO(), 7, as_json=True)
    for line, second, text in [*[(1, 0, "flood")] * 35, (2, 1, "rare\nforged"), (1, 60, "flood")]:
        handler.handle(logging.makeLogRecord({"lineno": line, "created": second, "msg": text, "levelno": logging.INFO}))
    messages = [json.loads(line)["message"] for line in handler.stream.getvalue().splitlines()]
    assert messages == [*["flood"] * 30, r"rare\x0aforged", "flood (5 similar lines were dropped)"]
    assert [event.message for event in handler.events] == messages
