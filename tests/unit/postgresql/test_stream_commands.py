"""Which commands of a connection for replication pass the port, and how a slot gets the option `failover`."""

import pytest

from quorate.postgresql.port.messages import Refusal, message
from quorate.postgresql.port.stream_commands import FailoverMarking, WholeMessages, check_request

READY, ROW, ERROR = message(b"Z", b"I"), message(b"D", b"\0\0"), message(b"E", b"VERROR\0\0")
LOST = {"gone": "the reason"}


def query(text):
    return message(b"Q", text.encode() + b"\0")


@pytest.mark.parametrize(
    "text",
    [
        "BASE_BACKUP (LABEL 'LOGICAL')",
        "\f\n BASE_BACKUP",
        "START_REPLICATION 0/0",
        "START_REPLICATION SLOT a PHYSICAL 0/0",
        "START_REPLICATION SLOT aLOGICAL 0/0",
        "START_REPLICATION SLOT LOGICAL 0/0",
        'START_REPLICATION SLOT "a LOGICAL" 0/0',
    ],
)
def test_physical_commands_pass_only_on_a_physical_connection(text):
    assert check_request(query(text), LOST, is_logical=False) == b""
    with pytest.raises(Refusal, match="replication=true"):
        check_request(query(text), LOST, is_logical=True)


@pytest.mark.parametrize("text", ['CREATE_REPLICATION_SLOT "{}" LOGICAL pgoutput', "START_REPLICATION SLOT {} LOGICAL"])
def test_the_name_of_a_lost_slot_is_refused(text):
    assert check_request(query(text.format("gone2")), LOST, is_logical=True) == b"gone2" * text.startswith("START")
    with pytest.raises(Refusal, match=r"the reason.*--forget gone"):
        check_request(query(text.format("gone")), LOST, is_logical=True)


def test_a_command_in_pieces_is_seen_whole_and_a_huge_one_is_not_kept():
    whole, data = WholeMessages(), query("BASE_BACKUP") + READY
    assert [found for byte in data for found in whole.feed(bytes([byte]))] == [query("BASE_BACKUP"), READY]
    with pytest.raises(Refusal, match="1 MiB"):
        list(whole.feed(b"Q\x10\0\0\0"))


@pytest.mark.parametrize("answers", [[READY], [ERROR + READY], [ROW + READY, READY], [ROW + READY, ERROR + READY]])
def test_the_stream_starts_after_the_answers_of_which_its_client_sees_none(answers):
    marking = FailoverMarking(b"feed", b"start")
    passed = [marking.on_reply(bytes([byte])) for byte in b"".join(answers)]
    change = query('ALTER_REPLICATION_SLOT "feed" (FAILOVER)') * (len(answers) - 1)
    assert [b"".join(side) for side in zip(*passed, strict=True)] == [b"", change + b"start"]
    assert marking.is_done
