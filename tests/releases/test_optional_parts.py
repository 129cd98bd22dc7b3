"""The parts that 0.7.0 has added to records of format 1, and the names of its keys. The file must never change."""

import inspect
from pathlib import Path

import msgspec
import pytest

from quorate.base.common.projects import OWNER_KEY, digest_of_project
from quorate.base.payloads import decode
from quorate.services import once, scopes
from quorate.services.argument_digests import digests_by_name
from quorate.services.task_records import Call, Progress
from quorate.services.tickets import calls, originals
from quorate.services.workflows.history import Address, Event, RunInfo
from quorate.services.workflows.records import to_events, to_info
from tests.releases.trees import PREVIOUS, run_python, source_tree

FILE = Path(__file__).with_name("optional-parts-1.bin")
DIGESTS = digests_by_name(inspect.signature(lambda order, price: None).bind("7", price=[4.5, None]))
TASK = {"id": "_a-default", "path": "shop.charge", "args": [7], "kwargs": {}, "queue_name": "default", "priority": 0}
OF_AN_EVENT = {"is_required": True, "is_early": True, "traceback": "line 7", "value_type": "Payment"}
OF_A_RUN = {"argument_digests": DIGESTS, "version": 2, "attributes": {"customer": "ann"}, "group": "ann"}
RECORDS = {
    "put": calls.PutCall("mail", 10, project="staging"),
    "command": calls.CommandCall(b"prefix", [b"QUORATE.QCANCEL"], project="staging"),
    "cancel": calls.RunCall("order", "7", is_start=False, is_cancel=True, project="staging"),
    "task": Call(**TASK, run_after=None, enqueued_at=1.5, former_id="_b-default", keep_s=60.0),
    "progress": Progress(call=b"{}", outcome="FAILED", frees_key=True),
    "once": once._Record(b"fingerprint", b"250", DIGESTS),
    "run": RunInfo(Address("order", "7", "token"), 60.0, **OF_A_RUN),
    "event": Event("started", "1", "step", "ship", **OF_AN_EVENT),
    "original": originals.Server("77", 18, "16384/726", ("digest",), originals.MoveState("a1", "writes", 1)),
}
READERS = dict.fromkeys(("put", "command", "cancel"), calls.decode_call) | {
    "task": lambda data: decode(data, Call, "it"),
    "progress": msgspec.msgpack.Decoder(Progress).decode,
    "once": msgspec.msgpack.Decoder(once._Record).decode,
    "run": to_info,
    "event": lambda data: to_events([data])[0],
    "original": lambda data: originals._decode(data, originals.Server),
}
READ_BY_THE_LAST_RELEASE = """
import sys, django.conf, msgspec
django.conf.settings.configure()
from quorate.base.payloads import decode
from quorate.django.tasks.records import Call, Progress
from quorate.services import once
from quorate.services.tickets.calls import decode_call
from quorate.services.workflows.history import Event, RunInfo
stored = msgspec.msgpack.decode(open(sys.argv[1], "rb").read())
print(decode_call(stored["put"]).queue, decode_call(stored["command"]).prefix, decode_call(stored["cancel"]).run_id)
print(decode(stored["task"], Call, "it").id, msgspec.msgpack.decode(stored["progress"], type=Progress).outcome)
print(msgspec.msgpack.decode(stored["once"], type=once._Record).result)
print(decode(stored["run"], RunInfo, "it").address.id, decode(stored["event"], Event, "it").name)
"""


def test_each_part_is_read():
    """The digests are computed today, so a stored call still matches its repetition."""
    stored = msgspec.msgpack.decode(FILE.read_bytes())
    assert {name: READERS[name](data) for name, data in stored.items()} == RECORDS


@pytest.mark.real
@pytest.mark.slow
def test_the_last_release_passes_over_them():
    printed = run_python(source_tree(PREVIOUS), "-c", READ_BY_THE_LAST_RELEASE, FILE).decode()
    assert printed.split() == ["mail", "b'prefix'", "7", "_a-default", "FAILED", "b'250'", "7", "ship"]


def test_a_project_keeps_its_digest_and_the_names_of_its_services():
    assert (OWNER_KEY, digest_of_project("shop")) == (b"quorate:tickets:~owner", "b103df82a5044eb21c2a113ae6fa75a7")
    names = ["mails", "workflow.deliver", "staging:default"]
    found = [
        [scopes._stored_in(scopes.Ownership("", count).scope_of("staging"), name) for name in names] for count in (1, 4)
    ]
    assert found == [
        ["staging::mails", "workflow.staging::deliver", "staging:default"],
        ["staging::mails", "workflow.staging::deliver#3", "staging:default"],
    ]
