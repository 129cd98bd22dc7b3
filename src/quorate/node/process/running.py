"""Runs a node as a process, from its configuration to a clean shutdown on a signal, and local clusters of nodes."""

import asyncio
import contextlib
import gc
import logging
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from quorate.base.common.releases import ROLLBACK_FORMAT
from quorate.base.runtime import (
    STATE_WORKERS,
    Certificates,
    RealDisk,
    drain_output,
    lock_directory,
    new_loop,
    process_usage,
    read_formats,
    read_text,
    real_env,
    replace_file,
    shared_files,
    write_identity,
)
from quorate.base.system.allocator import return_free_pages, return_large_buffers
from quorate.kernel import FORMAT, GroupId, seconds
from quorate.kernel.errors import ConfigError, Corrupt, DiskError, StorageError, UsageError
from quorate.node.process.config_file import load_config
from quorate.node.process.damage import DamagedDirectory, has_damage_note, recording_crashes
from quorate.node.process.later_members import FormerPeersNote, FoundingNote, listening_span
from quorate.node.process.lifecycle import Lifecycle, open_certificates
from quorate.node.process.local_configs import (
    ADMIN_PASSWORD_FILE,
    HTTP_PASSWORD_FILE,
    move_ports,
    pin_data,
    place_postgresql_ports,
    prepare_local_configs,
    require_free_ports,
    require_stopped,
)
from quorate.node.process.local_configs import write_local_configs as write_local_configs  # noqa: PLC0414  (its former place)
from quorate.node.process.local_postgresql import (
    NO_POSTGRESQL,
    add_postgresql,
    place_read_ports,
    postgresql_url,
    require_postgresql,
)
from quorate.node.process.local_start import LocalNode, wait_for_postgresql, wait_until_serving
from quorate.node.process.member_addresses import MemberAddresses
from quorate.node.process.migration import migrate, read_settings, with_first_meaning, write_settings
from quorate.node.process.mount import require_mount
from quorate.node.process.postgresql_port import maybe_open_port
from quorate.node.process.postgresql_supervisor import SupervisorProcess, check_machine
from quorate.node.process.privacy import close_directory
from quorate.node.process.resources import allow_all_clients, fit_clients, fit_process, share_process
from quorate.node.process.successor_watch import SuccessorWatch
from quorate.node.process.tracing import open_tracer
from quorate.node.server import AUDIT_GROUP, Config, Node, Server, is_in_ranges, is_leaderless, require_protection
from quorate.node.storage import FilterBudget, LMDBBase, note_state, require_states, state_paths
from quorate.version import __version__

if TYPE_CHECKING:
    from rich.console import Console

log = logging.getLogger("quorate.process")

# Far below the timeouts of links and elections.
_SYNC_WAIT_S_MAX: Final = 0.05
_TRIM_INTERVAL: Final = seconds(60)


def _check_group_count(directory: Path, config: Config) -> None:
    """Store the number of groups. Raise ConfigError if it has changed, because keys would map to other groups."""
    path = directory / "groups"
    found = len(state_paths(directory, "group"))
    if not path.exists():
        replace_file(path, b"%d\n" % (found or config.group_count))
    text = path.read_text(encoding="utf-8", errors="replace").strip()
    if not text.isdecimal() or not int(text) or found == config.group_count != int(text):
        raise Corrupt(f"{path} is damaged; delete it, and start the node with the group_count of its last run")
    if text != str(config.group_count):
        raise ConfigError(
            f"group_count: cannot be changed from {text} to {config.group_count}; {directory} was created with {text}"
        )


def _keep_formats(node: Node, directory: Path) -> None:
    """Give a node the formats of its directory, and store later changes there."""
    formats, settings = node.formats, read_settings(directory)
    formats.initial, formats.required = read_formats(directory)
    formats.save = partial(write_identity, directory, node.config.node_id, node.config.cluster)
    formats.first_value_bytes_max = settings.value_bytes_max

    def save_first(value_bytes_max: int) -> None:
        if value_bytes_max != settings.value_bytes_max:
            write_settings(directory, replace(settings, value_bytes_max=value_bytes_max))

    formats.save_first = save_first


def _require_files(node: Node) -> None:
    """Raise DiskError if a restart would not find the files to which a node writes, Corrupt if one is damaged."""
    assert isinstance(node.env.disk, RealDisk), "the environment is real"
    lost = node.env.disk.lost_files("log/")
    bases = [part.base for part in node.parts.values() if isinstance(part.base, LMDBBase)]
    lost += [file for base in bases for file in base.lost_files()]
    if lost:
        raise DiskError(
            f"{lost[0]} was deleted, moved or replaced while the node ran. Put it back and start the node again; "
            "if it is gone, start the node to get its data from its peers, or restore a backup"
        )
    for base in bases:
        base.require_undamaged()


async def serve_real(
    config: Config,
    certificates: Certificates | None = None,
    why_not_new: str = "",
    *,
    has_grown: bool = False,
    owns_process: bool = False,
) -> Server:
    """Start a server on this machine: real clock, sockets and files.

    Raises:
        ForeignData: The directory belongs to another node or cluster, or another process uses it.
        Corrupt: Its files are damaged, and its peers cannot replace them; the message says where and what to do.
        OSError: An address cannot be bound, or the directory cannot be written.
    """
    if not __debug__:  # assertions check invariants in production too
        raise ConfigError("a node or an embedded store needs assertions: run it without -O and PYTHONOPTIMIZE")
    require_mount(config)
    certificates = certificates or open_certificates(config)
    damage = DamagedDirectory(config, certificates, has_grown=has_grown)
    start = partial(_start, config, certificates, owns_process=owns_process)
    with contextlib.closing(await damage.enter()):
        if (noted := damage.take_note()) is not None:
            await damage.maybe_set_aside(noted)
        try:
            server = await start(why_not_new or damage.why_not_new)
        except (StorageError, OSError) as cause:
            if noted is not None or not damage.is_damage(cause) or not await damage.maybe_set_aside(str(cause)):
                raise
            server = await start(damage.why_not_new)
    server.node.failed.add_done_callback(lambda _failed: damage.maybe_note(server.node))
    return server


def _read_runbook() -> str:
    """A node must also start where only the code of the package was copied."""
    try:
        return (shared_files() / "docs" / "operations" / "runbook.md").read_text("utf-8")
    except OSError, ImportError, StopIteration:
        return ""


async def _start(config: Config, certificates: Certificates | None, why_not_new: str, *, owns_process: bool) -> Server:
    config = fit_process(config)
    directory = Path(config.data).absolute()  # noqa: ASYNC240  (an application may change its working directory)
    env = real_env(config.node_id, directory)
    assert isinstance(env.disk, RealDisk), "the environment is real"
    env.disk.foreign_folders = ("postgresql", "backup-test")  # each may have 100,000 files
    if config.postgresql.listen:
        env.disk.sync_wait_s_max = _SYNC_WAIT_S_MAX
    lock = lock_directory(directory, node=config.node_id, cluster=config.cluster, is_joining=config.join)
    held = contextlib.ExitStack()
    held.callback(lock.close)
    if owns_process:
        held.enter_context(recording_crashes(directory))
    env = share_process(env, config, held)
    try:
        total_bytes = shutil.disk_usage(directory).total
        if config.storage.free_bytes_min >= total_bytes:
            raise ConfigError(f"storage.free_bytes_min: the disk of {directory} has only {total_bytes} bytes")
        require_states(directory)
        _check_group_count(directory, config)
        config = await migrate(config)
        tls = {port: certificates.context(port) for port in ("peer", "dial", *config.tls.ports)} if certificates else {}
        filters = FilterBudget(config.storage.memory_bytes_max // 16)  # see `node/server/memory.py`

        def make_base(group: GroupId) -> LMDBBase:
            kind = "keyspace" if is_leaderless(group) else "ranges" if is_in_ranges(group) else "group"
            kind = "audit" if group == AUDIT_GROUP else kind
            path = directory / "state" / f"{kind}-{group}"
            base = LMDBBase(
                path,
                STATE_WORKERS.take(),
                may_raise_format=lambda: node.formats.required >= 3,
                is_final=lambda: node.formats.required >= 4,
                filters=filters,
            )
            note_state(directory, path.name)
            return base

        tracer = open_tracer(env, config, held)
        node = Node(
            env, config, tracer=tracer, make_base=make_base, server_tls=tls.get("peer"), client_tls=tls.get("dial")
        )
        node.members.data_path = str(directory.resolve())
        node.members.host_name = socket.gethostname()
        node.version, node.listening_span, node.why_not_new = __version__, listening_span(config), why_not_new
        node.watches_splits = bool(config.listen.peer)
        _keep_formats(node, directory)
        node.on_look.append(partial(_require_files, node))
        if not config.audit:  # its nodes do not trust each other
            SuccessorWatch(node, directory, tls.get("dial"))
            node.on_look.append(node.formats.finalize_if_outdated)
        server = Server(node, tls=tls.get)
        server.tls_numbers = certificates.numbers if certificates else {}
        server.on_stopped = held.close
        server.process_usage = process_usage
        server.read_runbook = _read_runbook
        await server.start()
    except BaseException:
        held.close()
        raise
    return server


async def _serve_until_stopped(config: Config, path: Path) -> int | None:
    """Return the exit status; None if the node must start again."""
    require_protection(config, name=str(path))
    allow_all_clients(config)
    certificates = open_certificates(config)
    check_machine(config)
    require_mount(config)
    close_directory(Path(config.data), runs_postgresql=bool(config.postgresql.listen))
    note = FoundingNote(config, path)
    peers_note = FormerPeersNote(config, path)
    why_not_new, has_grown = peers_note.why_not_new or note.why_not_new, bool(peers_note.why_not_new)
    server = await serve_real(config, certificates, why_not_new, has_grown=has_grown, owns_process=True)
    port = await maybe_open_port(server)
    server.node.on_look.append(partial(note.look, server.node))
    server.node.on_look.append(partial(peers_note.look, server.node))
    # Exclude imported modules from garbage collection; scanning them takes some 25 ms per full collection.
    gc.freeze()
    env = server.node.env
    trimming = env.background.every(env.clock, _TRIM_INTERVAL, return_free_pages, "return free memory")
    lifecycle = Lifecycle(server, certificates, partial(_read_again, path))
    asyncio.get_running_loop().set_exception_handler(lambda _loop, context: _on_loop_error(server, context))
    log.info(
        "node %d of cluster %r is up: redis %s, http %s, peers %s%s%s",
        config.node,
        config.cluster,
        server.redis_address,
        server.http_address,
        server.node.peer_address,
        f", etcd {server.etcd_address}" if server.etcd_address else "",
        f", postgresql {port.address}" if port else "",
    )
    addresses = MemberAddresses(Path(config.data), lambda: server.node.members.addresses().values())
    storing = env.background.keep(addresses.run, "store the addresses of the members")
    await lifecycle.run(port, SupervisorProcess(server.node, addresses) if config.postgresql.listen else None)
    note.look(server.node)  # it may have served only since the last look
    storing.cancel()
    trimming.cancel()
    log.info("node %d has stopped", config.node)
    if server.node.failed.done():
        return None if has_damage_note(config) else 1
    return None if lifecycle.wants_restart else 0


def _on_loop_error(server: Server, context: dict[str, Any]) -> None:
    """Handle an exception in a loop callback: stop the node on a failed assertion, log everything else."""
    cause = context.get("exception")
    if "work" in context:  # `Background` decides whether the node stops
        log.error("background work %r failed", context["work"], exc_info=cause)
    elif isinstance(cause, StorageError):
        server.node.fail(cause)
    elif isinstance(cause, OSError):  # includes TLS errors, such as a failed handshake
        log.warning("a connection failed: %s", cause)
    elif isinstance(cause, AssertionError):
        log.critical("an assertion failed; stopping the node", exc_info=cause)
        server.node.fail(StorageError(f"stopped after a failed assertion: {cause}"))
    else:
        log.error("%s", context.get("message"), exc_info=cause)


def run_node(config: Config, path: Path) -> int:
    """Run one node until SIGINT or SIGTERM; return the exit status. SIGHUP reads the file at `path` again."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # until the node has started
    return_large_buffers()
    with asyncio.Runner(loop_factory=new_loop) as runner:
        status = runner.run(_serve_until_stopped(config, path))
    if status is None:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        drain_output()
        os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
    return status


def _read_again(path: Path) -> Config:
    config = with_first_meaning(load_config(path))
    require_protection(config, name=str(path))
    allow_all_clients(config)
    return fit_clients(config)


def run_local_cluster(
    node_count: int,
    directory: Path,
    first_port: int | None,
    console: "Console",
    *,
    keyspaces: Path | None = None,
    etcd_port: int = 0,
    postgresql_port: int | None = None,
    runs_postgresql: bool = False,
    read_port: int | None = None,
    is_detached: bool = False,
) -> int:
    """Run a cluster of processes on this machine until Ctrl-C or SIGTERM; return the exit status.

    An existing cluster moves to the ports that are given. With None it keeps its ports, and a new one begins at 6380.
    A detached cluster keeps running, and this returns as soon as it serves.
    """
    is_new = not (directory / "node-1.toml").exists()
    if runs_postgresql and is_new:
        require_postgresql(directory, postgresql_port)
    elif read_port and is_new:
        raise UsageError(NO_POSTGRESQL)
    paths = prepare_local_configs(
        node_count, directory, 6380 if first_port is None else first_port, keyspaces, etcd_port
    )
    configs = [load_config(path) for path in paths]
    require_stopped(configs)
    pin_data(paths, configs)
    move_ports(paths, configs, first_port, etcd_port)
    if runs_postgresql:
        add_postgresql(paths, postgresql_port, is_new=is_new)
    else:
        place_postgresql_ports(paths, postgresql_port, is_new=is_new)
    if read_port is not None:
        place_read_ports(paths, read_port)
    configs = [load_config(path) for path in paths]
    require_free_ports(configs, directory)
    processes: list[subprocess.Popen[bytes]] = []

    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    # Nodes do not stop at SIGHUP, so this process stops them when its terminal closes.
    numbers = [number for number in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(number) != signal.SIG_IGN]
    former = {number: signal.signal(number, interrupt) for number in numbers}
    try:
        for path in paths:
            processes.append(_start_node(path, is_detached=is_detached))  # noqa: PERF401  (after an error, the ones already started are stopped)
        nodes = list(map(LocalNode, configs, processes, [path.with_suffix(".log") for path in paths]))
        warn = partial(console.print, style="yellow", markup=False, highlight=False, soft_wrap=True)
        wait_until_serving(nodes, warn)
        wait_for_postgresql(nodes, warn)
        if is_detached:  # from here on they stay, also if a pipe takes only the first line
            processes.clear()
        _print_addresses(configs, directory, console)
        stop = f"`quorate down --dir {shlex.quote(str(directory))}`" if is_detached else "Ctrl-C"
        console.print(f"{stop} stops them; the data stays.", highlight=False, soft_wrap=True)
        return 0 if is_detached else _watch_nodes(processes, paths, console)
    except KeyboardInterrupt:
        console.print("\nstopping …")
        return 1 if is_detached else 0  # a script must not continue without its cluster
    finally:
        _stop_nodes(processes)
        for number, handler in former.items():
            signal.signal(number, handler)


def _watch_nodes(processes: list[subprocess.Popen[bytes]], paths: list[Path], console: "Console") -> int:
    """Report nodes that exit while the others continue. Return 1 when all have exited."""
    left = dict(zip(paths, processes, strict=True))
    while left:
        for path, process in list(left.items()):
            if process.poll() is not None:
                del left[path]
                log = path.with_suffix(".log")
                console.print(f"a node ended with status {process.returncode}; see {log}", style="red", soft_wrap=True)
                console.print(f"  to start it again: quorate serve --config {path}", highlight=False, soft_wrap=True)
        time.sleep(0.3)
    return 1


def _start_node(path: Path, *, is_detached: bool) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", "quorate", "serve", "--config", str(path)]
    with path.with_suffix(".log").open("ab") as output:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=is_detached
        )


def _stop_nodes(processes: list[subprocess.Popen[bytes]]) -> None:
    """Stop the nodes. Kill those that do not exit within 25 s."""
    for process in processes:
        if process.poll() is None:
            process.terminate()
    for process in processes:
        try:
            process.wait(25)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _sign_in(config: Config, directory: Path) -> str:
    """Return where the password of the console is. It is not printed, because output often ends in a log."""
    file = directory / HTTP_PASSWORD_FILE
    if not config.http_password:
        return f"to sign in, set http_password in {directory}/node-*.toml, or use user:password"
    if file.exists() and read_text(file).strip() == config.http_password:
        return f"sign in with the password from: cat {shlex.quote(str(file))}"
    return f"sign in with the http_password of {directory}/node-{config.node}.toml"


def _url(config: Config) -> str:
    return f"{'https' if config.tls.http else 'http'}://{config.listen.http}"


def _print_addresses(configs: list[Config], directory: Path, console: "Console") -> None:
    addresses = [config.listen.redis for config in configs]
    port = addresses[0].rpartition(":")[2]
    url = "quorate://" + ",".join(addresses)
    nodes = "1 node is" if len(configs) == 1 else f"{len(configs)} nodes are"
    console.print(f"{nodes} up; data, configuration and logs in {directory}/", style="bold green")
    console.print(f"  redis-cli -p {port}", highlight=False)
    console.print(f"  python: async with quorate.connect({url!r}) as db: …", highlight=False, soft_wrap=True)
    console.print(f"  health: {_url(configs[0])}/health", highlight=False)
    console.print("  console:", *(f"{_url(one)}/" for one in configs), highlight=False, soft_wrap=True)
    console.print(f"    {_sign_in(configs[0], directory)}", markup=False, highlight=False, soft_wrap=True)
    console.print(f"  quorate status --at {','.join(addresses)}", highlight=False, soft_wrap=True)
    if configs[0].listen.dns:
        host, _, port = configs[0].listen.dns.rpartition(":")
        console.print(f"  services: dig @{host} -p {port} NAME.service.quorate SRV", highlight=False)
    if configs[0].postgresql.listen:
        console.print(f"  PostgreSQL: {postgresql_url(configs, directory)}", highlight=False, soft_wrap=True)
    if configs[0].postgresql.read_listen:
        url = postgresql_url(configs, directory, is_for_reports=True)
        console.print(f"  reports on standbys: {url}", highlight=False, soft_wrap=True)
    if configs[0].listen.postgresql:
        host, _, port = configs[0].listen.postgresql.rpartition(":")
        console.print(f"  psql -h {host} -p {port} -U default postgres", highlight=False, soft_wrap=True)
    elif not configs[0].postgresql.listen:
        console.print("  for psql, add --postgresql-port 5432", highlight=False)
    if configs[0].listen.etcd:
        console.print(f"  etcdctl --endpoints {configs[0].listen.etcd} put greeting hello", highlight=False)
    secret = directory / ADMIN_PASSWORD_FILE
    login = f"--admin-password {shlex.quote(f'@{secret}')}"
    if secret.exists():  # directories of version 0.1.0 have none
        console.print(f"  administration: {login}", highlight=False, soft_wrap=True)
    if ROLLBACK_FORMAT <= (number := read_formats(Path(configs[0].data))[1]) < FORMAT:
        console.print(
            f"The cluster keeps format {number}, so that the earlier version can still run it. To get the fixes "
            f"of format {FORMAT}: quorate rollout finalize --at {addresses[0]} {login}",
            highlight=False,
            soft_wrap=True,
        )
