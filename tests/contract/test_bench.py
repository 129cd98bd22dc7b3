"""The load generator measures real servers and reports errors."""

import asyncio
import io

import pytest
from rich.console import Console

from quorate.kernel import errors
from quorate.lab import BenchOptions, run_bench
from quorate.lab.bench.generator import LoadOptions, LoadResult, generate
from tests.bounds import check_bound
from tests.timing import expect_in_time

pytestmark = [pytest.mark.real, pytest.mark.slow]


def load(answer: bytes, **options: object) -> LoadResult:
    """Return the generator's result for a server that sends the same answer to all requests."""

    async def run() -> LoadResult:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                while await reader.read(65_536):
                    writer.write(answer)
            except ConnectionError:
                pass  # the generator closes its connections at the end
            finally:
                writer.close()
                ended.release()

        ended = asyncio.Semaphore(0)
        server = await asyncio.start_server(serve, "127.0.0.1", 0)
        host, port = server.sockets[0].getsockname()[:2]
        wanted = {
            "protocol": "redis",
            "kind": "write",
            "client_count": 4,
            "warm_up_s": 0.05,
            "measure_s": 0.1,
            **options,
        }
        found = await generate(LoadOptions(host=host, port=port, **wanted))  # type: ignore[arg-type]
        server.close()
        for _ in range(4):
            await ended.acquire()
        await asyncio.sleep(0)
        return found

    return asyncio.run(run())


@pytest.mark.bounds
def test_answers_are_counted_and_timed() -> None:
    found = load(b"+OK\r\n")
    assert found.error_count == 0
    expect_in_time(found.per_second > 0, "an answer")
    check_bound(found.per_second > 10, "10 answers per second")
    assert 0 < found.p50_ns <= found.p99_ns <= found.max_ns
    assert found.cpu > 0


@pytest.mark.bounds
def test_a_fragmented_answer_is_one_answer() -> None:
    found = load(b"$4\r\nvvvv\r\n", kind="read", value_bytes=4)
    assert found.error_count == 0
    expect_in_time(found.per_second > 0, "an answer")
    check_bound(found.per_second > 10, "10 answers per second")


def test_error_replies_do_not_count_as_throughput() -> None:
    found = load(b"-NOTLEADER node 2 leads\r\n")
    assert found.per_second == 0
    expect_in_time(found.error_count > 0, "an answer")
    assert found.first_error == "-NOTLEADER node 2 leads"


def test_two_clusters_are_measured_pair_by_pair_without_errors() -> None:
    console = Console(file=io.StringIO(), width=120)
    options = BenchOptions(systems=("redis", "etcd"), client_counts=(4,), round_count=2, measure_s=0.2)
    result = run_bench(options, console=console)
    assert len(result.measurements) == 8
    assert [m for m in result.measurements if m.load.error_count] == []
    expect_in_time(all(m.load.per_second > 0 for m in result.measurements), "an answer in each measurement")
    assert len(result.ratios("etcd", "write", 4)) == 2
    assert isinstance(console.file, io.StringIO)
    assert "pair by pair" in console.file.getvalue()


def test_an_unknown_system_is_refused() -> None:
    with pytest.raises(errors.UsageError, match="zookeper"):
        run_bench(BenchOptions(systems=("zookeper",)), console=Console(file=io.StringIO()))


@pytest.mark.parametrize("given", [{"round_count": 0}, {"client_counts": (1, 0)}, {"measure_s": -1}])
def test_a_number_that_measures_nothing_is_refused(given) -> None:
    with pytest.raises(errors.UsageError, match=f"{next(iter(given))} must be above 0"):
        run_bench(BenchOptions(**given), console=Console(file=io.StringIO()))
