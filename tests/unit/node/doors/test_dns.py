"""DNS messages, written and read by dnspython."""

import asyncio
import json
import random
from typing import Any

import dns.message
import pytest
from dns import flags, rcode

from quorate.node.doors.dns.messages import respond
from quorate.node.doors.dns.zone import Zone
from quorate.node.doors.http.discovery import discover
from quorate.node.doors.http.request import HttpRequest
from quorate.services import Catalog

LONG = "x" * 63
RECORDS = {
    "{web}:a": {"host": "10.0.0.1", "weight": 3, "meta": {"v": "7", "long": "x" * 300}},
    "{web}:b": {"host": "::1"},
    "{web}:c": {"host": "10.0.0.3", "health": "failing"},
    "{down}:a": {"host": "10.0.0.1", "health": "failing"},
    **{f"{{twins}}:{n}": {"host": "10.0.0.1"} for n in range(8)},
    **{f"{{{LONG}}}:{n:063}": {"host": f"10.0.1.{n}", "meta": dict.fromkeys("abcd", "x" * 230)} for n in range(70)},
}


class Store:
    async def read(self, args: list[bytes], _consistency: str) -> list[Any]:
        rows = [(f"quorate:service:{key}", json.dumps({"port": 80, **one})) for key, one in RECORDS.items()]
        return [(key.encode(), record.encode(), 1) for key, record in rows if key.encode() >= args[1]]


@pytest.fixture(scope="module")
def zone() -> Zone:
    catalog = Catalog(Store())
    asyncio.run(catalog.load())
    return Zone(catalog, "10.0.0.9")


def ask(zone: Zone, question: str, *, is_udp: bool = True, chance: float = 0, **options: Any) -> dns.message.Message:
    query = dns.message.make_query(*question.split(), **options)
    response = dns.message.from_wire(respond(zone, query.to_wire(), chance, is_udp=is_udp), one_rr_per_rrset=True)
    assert response.flags & flags.RD
    assert query.is_response(response)
    assert {str(one.name) for one in response.question + response.answer} == {question.split()[0] + "."}
    return response


@pytest.mark.parametrize(
    ("question", "code", "answers"),
    [
        ("wEb.SERVICE.quoRate A", "NOERROR", ["10.0.0.1"]),
        ("web.service.quorate AAAA", "NOERROR", ["::1"]),
        ("twins.service.quorate A", "NOERROR", ["10.0.0.1"]),
        (
            "_web._tcp.service.quorate SRV",
            "NOERROR",
            ["1 3 80 a.web.service.quorate.", "1 1 80 b.web.service.quorate."],
        ),
        ("a.web.service.quorate TXT", "NOERROR", ['"id=a" "zone=" "v=7"']),
        ("quorate NS", "NOERROR", ["ns.quorate."]),
        ("quorate SOA", "NOERROR", ["ns.quorate. hostmaster.quorate. 1 3600 600 86400 1"]),
        ("ns.quorate A", "NOERROR", ["10.0.0.9"]),
        *((f"{name}service.quorate A", "NOERROR", []) for name in ("", "_tcp.", "down.", "b.web.")),
        *((f"{name}.service.quorate A", "NXDOMAIN", []) for name in ("no", "z.web", "xweb._tcp", r"a\.web")),
        *((question, "REFUSED", []) for question in ("example.org A", "quorate AXFR", "quorate TXT CH")),
    ],
)
def test_answers(zone: Zone, question: str, code: str, answers: list[str]) -> None:
    response = ask(zone, question)
    assert (rcode.to_text(response.rcode()), [str(one[0]) for one in response.answer]) == (code, answers)
    assert bool(response.flags & flags.AA) == (code != "REFUSED")
    assert len(response.authority) == (code != "REFUSED" and not answers)


@pytest.mark.parametrize(
    ("name", "kind", "options", "counts"),
    [
        (LONG, "A", {}, (0, 0)),
        (LONG, "A", {"payload": 907}, (0, 0)),
        (LONG, "A", {"payload": 908, "chance": 0.9}, (50, 0)),
        (LONG, "SRV", {"payload": 65_000}, (0, 0)),
        (LONG, "SRV", {"is_udp": False}, (50, 50)),
        (LONG, "TXT", {"is_udp": False}, (50, 0)),
        ("twins", "SRV", {"payload": 1}, (8, 0)),
    ],
)
def test_only_missing_answers_mean_truncation(zone: Zone, name: str, kind: str, options: Any, counts: Any) -> None:
    response = ask(zone, f"{name}.service.quorate {kind}", **options)
    assert (len(response.answer), len(response.additional)) == counts
    assert bool(response.flags & flags.TC) == (not response.answer)


def test_every_instance_comes_first_equally_often(zone: Zone) -> None:
    assert len({ask(zone, "twins.service.quorate SRV", chance=n / 8).answer[0][0] for n in range(8)}) == 8


def test_an_unknown_edns_version_is_refused(zone: Zone) -> None:
    assert ask(zone, "quorate SOA", use_edns=1).rcode() == rcode.BADVERS


def test_a_node_that_has_not_read_the_registry_reports_an_error() -> None:
    assert ask(Zone(Catalog(Store()), "::"), "web.service.quorate A").rcode() == rcode.SERVFAIL
    assert discover(Catalog(Store()), HttpRequest("GET", "/prometheus"))[0] == 503


@pytest.mark.slow
def test_damaged_queries_get_valid_responses_and_responses_get_no_response(zone: Zone) -> None:
    rng = random.Random(1)
    names = ("web.service.quorate", f"{LONG}.{LONG}.{LONG}.{LONG[:53]}.quorate")
    queries = [dns.message.make_query(name, "SRV", use_edns=edns, id=1).to_wire() for name in names for edns in (-1, 0)]
    for _ in range(5_000):
        query = bytearray(rng.choice(queries))
        for _ in range(rng.randint(1, 3)):
            at = rng.choice([12, rng.randrange(len(query) + 1)])
            query[at : at + rng.choice([0, 1, 1, 300])] = rng.choice([b"", b"\1x", b"\xc0\x0c", rng.randbytes(1)])
        if response := respond(zone, bytes(query), 0, is_udp=True):
            assert dns.message.from_wire(response).id == int.from_bytes(query[:2])
            assert respond(zone, response, 0, is_udp=True) is None
