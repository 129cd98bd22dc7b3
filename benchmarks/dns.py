"""DNS answers per second of one node, next to one thread of Unbound that answers the same from its cache."""

import contextlib
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import quorate.sync
from quorate.base.runtime import free_address
from quorate.lab.processes import program
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import write_local_configs

SERVICE_COUNT = 100


@contextlib.contextmanager
def running(*command: str | Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program during a block."""
    with subprocess.Popen(command) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextlib.contextmanager
def unbound(directory: Path, node: str, option: str) -> Iterator[str]:
    """Run Unbound as a resolver for the zone of a node; yield its address."""
    address, path = free_address(), directory / "unbound.conf"
    path.write_text(f"""server:
        interface: {address.host}@{address.port}
        username: "" chroot: "" pidfile: "" directory: "" use-syslog: no verbosity: 0
        module-config: iterator do-not-query-localhost: no {option}
        stub-zone: name: quorate stub-addr: {node.replace(":", "@")}
    """)
    with running(program("unbound", package="unbound"), "-d", "-c", path):
        yield str(address)


def dnsperf(address: str, questions: str, *options: str) -> str:
    """Return the report of dnsperf."""
    host, port = address.split(":")
    with tempfile.NamedTemporaryFile("w", buffering=1) as file:
        file.write(questions)
        command = [program("dnsperf", package="dnsperf"), "-s", host, "-p", port, "-d", file.name, *options]
        return subprocess.check_output(command, text=True)


def _rate(address: str, kind: str, length_s: float) -> float:
    questions = "".join(f"s{number}.service.quorate {kind}\n" for number in range(SERVICE_COUNT))
    report = dnsperf(address, questions, "-e", "-l", str(length_s))
    assert re.search(r"NOERROR \d+ \(100", report), report
    return float(re.findall(r"per second: +([\d.]+)", report)[0])


def compare_dns(round_count: int, length_s: float) -> list[str]:
    """Measure both in alternation, with EDNS and three instances per service; return a line per record type."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (path,) = write_local_configs(1, directory, free_address().port)
        listen = load_config(path).listen
        stack.enter_context(running(sys.executable, "-m", "quorate", "serve", "--config", path))
        servers = (listen.dns, stack.enter_context(unbound(directory, listen.dns, "cache-min-ttl: 600")))
        with quorate.sync.connect(f"quorate://{listen.redis}", timeout=30) as db, db.transaction() as tx:
            for number in range(3 * SERVICE_COUNT):
                tx.put(f"quorate:service:{{s{number // 3}}}:i{number}", f'{{"host":"10.0.0.{number % 3}","port":80}}')
        time.sleep(2)
        lines = []
        for kind in ("A", "SRV"):
            rounds = [[_rate(server, kind, length_s) for server in servers] for _ in range(round_count)]
            ours, theirs = map(statistics.median, zip(*rounds, strict=True))
            ratio = statistics.median(first / second for first, second in rounds)
            lines.append(f"{kind:4} Quorate {ours:8,.0f}/s   Unbound {theirs:8,.0f}/s   ratio {ratio:.2f}")
        return lines
