"""Reports of simulated tests: decoded packets, the choice of events, saved runs, and what a passing test covered."""

import asyncio
import logging
import random
from pathlib import Path

import pytest

from quorate.kernel.errors import UsageError
from quorate.sim import FaultSchedule, Heal, Mix, Observer, Partition, Planned, Setup, World, campaign, settings
from quorate.sim.payloads import Decoder
from quorate.sim.postgres_payloads import PORT, decoder_for

pytestmark = pytest.mark.usefixtures("patched_once")

UPGRADE = b"GET /chat HTTP/1.1\r\nUpgrade: WebSocket\r\n\r\n"
GRPC = b"\0\0\0\4\0\0\0\0\0" + b"\0\0\x12\1\4\0\0\0\1\x5f\x10application/grpc"
PACKETS = [
    ([b'POST /pay HTTP/1.1\r\nHost: a\r\n\r\n{"sum": 5}'], 'POST /pay {"sum": 5}'),
    ([b"HTTP/1.1 503 Busy\r\nSer", b"ver: a\r\n\r\n"], "503 Busy"),
    ([b"*2\r\n$3\r\nGET\r\n$1", b"\r\nk\r\n*1\r\n$4\r\nEXEC\r\n"], "GET k; EXEC"),
    ([b"%1\r\n+a\r\n*2\r\n:1\r\n$-1\r\n-ERR no\r\n"], "a [1 (nil)]; (error) ERR no"),
    # RFC 6455 §5.7, and RFC 7692 §7.2.3.2, where the second message refers to the first.
    ([UPGRADE, bytes.fromhex("818537fa213d7f9f4d5158")], "WebSocket text Hello"),
    ([UPGRADE, bytes.fromhex("c107f248cdc9c90700"), bytes.fromhex("c105f200110000")], "WebSocket text Hello"),
    (
        [UPGRADE, b"\x82\x7e\x01\0" + b"a" * 256 + b"\x88\2\3\xe8"],
        f"WebSocket binary {'a' * 256}; WebSocket close 1000",
    ),
    ([GRPC, b"\0\0\x0c\0\0\0\0\0\1" + b"\0\0\0\0\7\x08\x96\x01\x12\2hi"], 'gRPC #1 {1: 150, 2: "hi"}'),
    ([b"\x17\3\3\0\1x"], "TLS, 6 bytes"),
    ([b"\x1b[2J\xff"], "·[2J·"),
]
CRASHES = Setup(faults=Mix(tear=0), hosts=("db", "web"))


@pytest.mark.parametrize(("packets", "text"), PACKETS, ids=range(len(PACKETS)))
def test_packets_are_decoded_and_damaged_ones_do_no_harm(packets: list[bytes], text: str) -> None:
    assert list(map(Decoder().describe, packets))[-1] == text
    dice = random.Random(1)
    for _ in range(50):
        damaged = [bytes(dice.randrange(256) if dice.random() < 0.05 else byte for byte in one) for one in packets]
        assert all(map(Decoder().describe, damaged))


def test_parts_of_messages_are_neither_garbled_nor_blank() -> None:
    decoder = decoder_for((("postgres", PORT), ("shop", 40_000)))
    assert [decoder.describe(part) for part in (b"C\0\0\0\nB", b"EGIN\0")] == ["…", "BEGIN"]
    assert Decoder().describe(b"\n") == "…"


def test_a_long_run_is_shown_around_its_faults_and_its_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.sim.observer.SIGHT_COUNT_MAX", 90)
    observer = Observer()
    for number in range(100):
        observer.happened(number, "a", f"e{number}", "fault" if number == 30 else "event")
    shown = [line.split()[-1] for line in observer.diagram(row_count_max=5).splitlines()]
    assert shown == ["a", "29", "e29", "e30", "e31", "66", "e98", "e99"]
    assert len(observer.sights) == 90


async def serve() -> None:
    logging.getLogger("shop").warning("ready <%d>", 7)
    await asyncio.Event().wait()


async def impatient(world: World) -> None:
    for host in world.hosts:
        host.launch(serve)
    for _ in range(100):
        await asyncio.sleep(0.1)
        assert world.host("db").is_running


async def patient(world: World) -> None:
    for host in world.hosts:
        host.launch(serve)
    await asyncio.sleep(20)
    assert world.host("db").is_running
    for host in world.hosts:
        world.sometimes("a restart", host.boot_count > 1)
    world.sometimes("a miracle", None)


def test_a_failure_leaves_a_page_and_a_regression_test(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The saved run includes the restart that was due after the failure, so the corrected program passes it."""
    passes: list[str] = []
    for name, value in {"reports": tmp_path, "regressions": tmp_path, "on_pass": passes.append}.items():
        monkeypatch.setattr(settings, name, value)
    factory = logging.getLogRecordFactory()
    with pytest.raises(AssertionError, match="to 1 of"):
        campaign(impatient, CRASHES, range(50))
    page, saved = sorted(tmp_path.iterdir())
    assert "db crashes" in page.read_text()
    assert "web: WARNING shop: ready &lt;7&gt;" in page.read_text()
    assert saved.stat().st_size < 300
    assert logging.getLogRecordFactory() is factory

    with pytest.raises(AssertionError, match="the saved run"):
        campaign(impatient, CRASHES, [])
    campaign(patient, CRASHES, [])
    assert passes[0].endswith(
        "1 faults struck (crash 1); never reached: pause, partition, clog, skew, stall, a miracle"
    )
    saved.write_text("{")
    with pytest.raises(UsageError, match="not a saved run"):
        campaign(patient, CRASHES, [])


def test_a_partition_that_is_kept_keeps_only_its_own_heal() -> None:
    items = tuple(map(Planned, range(6), [Partition("", ((1, 2),)), Heal()] * 3))
    assert FaultSchedule(items).only([items[2]]).items == items[2:4]
