"""`quorate import` and `quorate export`: chooses the source, and opens connections and files."""

import asyncio
import contextlib
import signal
import ssl
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import unquote, urlsplit

from quorate.api.asynchronous import connect
from quorate.base.env import Address
from quorate.base.runtime import loadable_pem, sync_directory
from quorate.base.runtime.encryption import KeyRing, decrypted, encrypting
from quorate.base.system.operating_system import sync_file
from quorate.client import RemoteExecutor
from quorate.kernel.errors import Corrupt, UsageError
from quorate.node.transfer.cluster import Cluster
from quorate.node.transfer.etcd_gateway import Gateway
from quorate.node.transfer.etcd_importer import EtcdImporter, export_etcd
from quorate.node.transfer.exporter import Exporter
from quorate.node.transfer.importer import Importer, open_file
from quorate.node.transfer.json_lines import JsonFile, JsonWriter
from quorate.node.transfer.pieces import Options
from quorate.node.transfer.rdb_files import RdbWriter
from quorate.node.transfer.redis_source import Login
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Names
from quorate.node.transfer.unpacking import open_unpacked

_TIMEOUT_S: Final = 60.0
# Scheme → its usual port, and whether it has TLS.
_REDIS_SCHEMES: Final = {
    "redis": (6379, False),
    "rediss": (6379, True),
    "valkey": (6379, False),
    "valkeys": (6379, True),
}
_ETCD_SCHEMES: Final = {"etcd": (2379, False), "etcds": (2379, True), "http": (2379, False), "https": (2379, True)}


class Secrets(NamedTuple):
    """The login for a URL, besides what the URL has itself. The last three are paths of PEM files."""

    password: str = ""
    authority: str = ""
    certificate: str = ""
    key: str = ""


class Target(NamedTuple):
    """The cluster."""

    at: str
    # Arguments of `connect`.
    login: dict[str, Any]
    # The URL of its etcd port; empty if it is not given.
    etcd_url: str = ""
    etcd_password: str = ""


def new_report(say: Callable[[str], None], show_progress: Callable[[str], None]) -> Report:
    """Return a report that uses the clock of this machine. The caller closes it."""
    return Report(time.monotonic_ns, say, show_progress)


def _login(url: str, secrets: Secrets, schemes: dict[str, tuple[int, bool]], what: str) -> tuple[Login, str]:
    """Return the login and the path in a URL. Errors do not show the URL, which may have a password."""
    try:
        parts = urlsplit(url)
        port, has_tls = schemes[parts.scheme]
        address = Address(parts.hostname or "", parts.port or port)
    except KeyError, ValueError:
        address = None
    if address is None or not address.host or parts.query or parts.fragment:
        raise UsageError(f"{what} must be SCHEME://[user:password@]host[:port], with one of {', '.join(schemes)}")
    tls = None
    if has_tls:
        try:
            with contextlib.ExitStack() as stack:
                authority, chain, key = (file and stack.enter_context(loadable_pem(file)) for file in secrets[1:])
                tls = ssl.create_default_context(cafile=authority or None)
                if chain:
                    tls.load_cert_chain(chain, key or None)
        except OSError as cause:
            raise UsageError(f"cannot use the certificates for {what}: {cause}") from cause
    return Login(
        address, unquote(parts.username or ""), unquote(parts.password or "") or secrets.password, tls
    ), parts.path.strip("/")


@contextlib.asynccontextmanager
async def _cluster(target: Target) -> AsyncIterator[Cluster]:
    async with connect(f"quorate://{target.at}", **target.login) as probe:  # a wrong address is reported soon
        await probe.executor.admin([b"STATUS"])
    async with connect(f"quorate://{target.at}", timeout=_TIMEOUT_S, **target.login) as db:
        assert isinstance(db.executor, RemoteExecutor), "the client is remote"
        async with Cluster(db.executor) as cluster:
            yield cluster


def _etcd_port(target: Target) -> contextlib.closing[Gateway]:
    if not target.etcd_url:
        raise UsageError("keys of etcd need the etcd port of the cluster: give --etcd http://host:port")
    secrets = Secrets(target.etcd_password, *(target.login.get(name, "") for name in Secrets._fields[1:]))
    return contextlib.closing(Gateway(_login(target.etcd_url, secrets, _ETCD_SCHEMES, "--etcd")[0]))


@contextlib.contextmanager
def _finishing_on_signal(stop: threading.Event) -> Iterator[Callable[[], None]]:
    """Yield a function after whose call the first SIGINT or SIGTERM sets an event. A second one acts as usual."""
    old = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}

    def install(handlers: dict[signal.Signals, Any]) -> None:
        for number, handler in handlers.items():
            signal.signal(number, handler)

    def handle(*_details: object) -> None:
        install(old)
        stop.set()

    try:
        yield lambda: install(dict.fromkeys(old, handle))
    finally:
        install(old)


def run_import(
    source: str,
    secrets: Secrets,
    target: Target,
    options: Options,
    report: Report,
    *,
    follows: bool,
    key_file: str = "",
) -> None:
    """Import from a URL or a file."""
    if "://" not in source:
        if follows:
            raise UsageError("--follow needs a running server, not a file")
        with decrypted(Path(source), key_file) as path_of_plain:
            _import_file(path_of_plain, target, options, report)
        return
    login, path = _login(source, secrets, _REDIS_SCHEMES | _ETCD_SCHEMES, "the source")
    if login.tls is None and (secrets.authority or secrets.certificate):
        raise UsageError("certificates for the source need a URL with TLS: rediss:// or etcds://")
    is_etcd, stop = urlsplit(source).scheme in _ETCD_SCHEMES, threading.Event()
    if is_etcd and (path or options.databases):
        raise UsageError("etcd has no databases: leave out --database and the path of the URL")
    if path and (options.databases or not path.isdecimal()):
        raise UsageError("the path of the URL must be the number of a database, and cannot be used with --database")
    options = options._replace(databases={int(path): int(path)}) if path else options

    async def from_redis() -> None:
        async with _cluster(target) as cluster:
            importer = Importer(cluster, report, options)
            with _finishing_on_signal(stop) as arm:
                await (importer.follow_server(login, stop, arm) if follows else importer.import_server(login))

    if not is_etcd:
        asyncio.run(from_redis())
        return
    with _etcd_port(target) as port, contextlib.closing(Gateway(login)) as etcd, _finishing_on_signal(stop) as arm:
        port.revision()
        EtcdImporter(port, report, options).import_server(etcd, stop if follows else None, arm)


def _import_file(path: Path, target: Target, options: Options, report: Report) -> None:
    if not (path.is_file() or path.is_fifo()):
        raise UsageError(f"{path} is not a file; give an RDB file, JSON lines, or a URL such as redis://host:6379")
    with open_unpacked(path) as handle, contextlib.ExitStack() as stack:
        file = open_file(handle, str(path), options.databases)
        has_etcd = isinstance(file, JsonFile) and file.etcd_count and not options.databases
        port = stack.enter_context(_etcd_port(target)) if has_etcd else None

        async def copy() -> None:
            async with _cluster(target) as cluster:
                await Importer(cluster, report, options).import_file(file)

        asyncio.run(copy())
        if port is not None and isinstance(file, JsonFile):
            EtcdImporter(port, report, options).import_file(file, stack.enter_context(Names()))


def run_export(
    path: Path, target: Target, report: Report, *, is_rdb: bool, replaces: bool, keys: KeyRing | None = None
) -> None:
    """Export to a file, which appears only when it is complete."""
    if path.exists() and not (replaces and path.is_file()):
        raise UsageError(f"{path} exists; " + ("--replace overwrites it" if path.is_file() else "it is not a file"))
    if is_rdb and target.etcd_url:
        raise UsageError("an RDB file cannot hold keys of etcd; export JSON lines")
    with encrypting(path, keys, replaces=replaces) as plain:
        amount = _export(plain, target, report, is_rdb=is_rdb)
    report.say(f"wrote {amount} to {path}, read them back and compared them")


def _export(path: Path, target: Target, report: Report, *, is_rdb: bool) -> str:
    # Only its owner can read it, as is right for all data of a cluster.
    descriptor, partial = tempfile.mkstemp(dir=path.absolute().parent, prefix=f"{path.name}.", suffix=".partial")
    try:
        with open(descriptor, "w+b") as handle:
            writer = RdbWriter(handle) if is_rdb else JsonWriter(handle)

            async def copy() -> Exporter:
                async with _cluster(target) as cluster:
                    await (exporter := Exporter(cluster, report, writer)).export()
                    if cluster.has_etcd_data and is_rdb:
                        report.say("note: RDB cannot hold the keys of the etcd port; export JSON lines with --etcd")
                    elif cluster.has_etcd_data and not target.etcd_url:
                        report.fail("the keys of the etcd port", "give --etcd http://host:port")
                    return exporter

            exporter, etcd_count = asyncio.run(copy()), 0
            if target.etcd_url and isinstance(writer, JsonWriter):
                with _etcd_port(target) as port:
                    etcd_count = export_etcd(port, port.revision(), writer, report)
            writer.finish()
            handle.flush()
            sync_file(descriptor)
            exporter.check(file := open_file(handle, str(path), {}))
            if isinstance(file, JsonFile) and file.etcd_count != etcd_count:
                raise Corrupt("the file does not have the keys that were read from the etcd port; it was removed")
        Path(partial).replace(path)
        sync_directory(path.parent)
    finally:
        Path(partial).unlink(missing_ok=True)
    etcd = f" and {etcd_count:,} keys of etcd" if target.etcd_url else ""
    return f"{exporter.key_count:,} keys{etcd}"
