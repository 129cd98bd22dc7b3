"""Format 1 of tickets, receipts and labels stays readable."""

import re
from pathlib import Path

import msgspec
import pytest

from quorate.kernel.errors import BadPayload
from quorate.services.tickets import calls, marks
from tests.releases.trees import FIFTH, run_python, source_tree

CALLS = [
    calls.PutCall("mail", 10, 5, b"key", b"turn", -1, b"trace", b"group", True, "default", b"django:1"),
    calls.CommandCall(b"prefix", [b"QUORATE.QCANCEL", b"queue", b"ID"]),
    calls.RunCall("order", "7", is_start=True),
]
ADDRESSED = [msgspec.structs.replace(call, destination=calls.Destination("shop", "id", "digest")) for call in CALLS]
OWNERS = [calls.JobOwner("mail", 1), calls.EventOwner("group", 2, 3), calls.RunOwner("order", "7", "token", 1)]
LABEL = marks.TicketLabel("abcdef", "x" * 22, "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")


def test_format_1_is_read():
    *stored, owners, label = msgspec.msgpack.decode(Path(__file__).with_name("tickets-1.bin").read_bytes())

    assert list(map(calls.decode_call, stored)) == CALLS
    assert msgspec.json.decode(owners, type=list[calls.ReceiptOwner]) == OWNERS
    assert marks.read_label(label) == LABEL
    assert len(LABEL.encode()) <= 64


def test_format_1_with_destinations_is_read():
    stored = msgspec.msgpack.decode(Path(__file__).with_name("tickets-1-destinations.bin").read_bytes())

    assert list(map(calls.decode_call, stored)) == ADDRESSED


@pytest.mark.real
@pytest.mark.slow
def test_the_last_release_reads_a_ticket_with_a_destination():
    code = f"from quorate.services.tickets.calls import *\nfor data in {list(map(calls.encode_call, ADDRESSED))}:\n"
    output = run_python(source_tree(FIFTH), "-c", f"{code}    print(decode_call(data))").decode()

    newer = re.compile(", (is_cancel=False|destination=None|project='')")
    assert output.splitlines() == [newer.sub("", repr(call)) for call in CALLS]


@pytest.mark.real
@pytest.mark.slow
def test_the_last_release_reads_the_owner_of_a_receipt_with_its_call():
    stored = b'["run 1","order","7","token",1,"digest"]'
    code = "from quorate.services.tickets.calls import *\n"
    code += f"print(msgspec.json.encode(msgspec.json.decode({stored}, type=ReceiptOwner)).decode())"

    assert msgspec.json.encode(calls.RunOwner("order", "7", "token", 1, "digest")) == stored
    assert run_python(source_tree(FIFTH), "-c", code).strip() == b'["run 1","order","7","token",1]'


def test_a_later_format_is_refused():
    with pytest.raises(BadPayload, match="format 1, got 2"):
        calls.decode_call(b"\x02")
