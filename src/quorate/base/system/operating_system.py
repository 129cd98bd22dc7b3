"""The calls that only Linux has, each with its replacement for macOS. `tcp_liveness` has the options of TCP.

A function tries the call of Linux, and takes the replacement where Python or the machine lacks it. Without /proc, other
processes are examined with `ps` and `lsof`. This module imports only the standard library, so every layer may use it.
"""

import ctypes
import errno
import fcntl
import os
import re
import resource
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""The command of `fcntl` that empties the cache of the drive. Only macOS has it."""
IS_MACOS: Final = FULL_SYNC is not None
WALL_CLOCK_IDS: Final = (0,) if IS_MACOS else (0, 5, 8, 11)
"""CLOCK_REALTIME; on Linux also CLOCK_REALTIME_COARSE, CLOCK_REALTIME_ALARM and CLOCK_TAI."""
LEASE_CLOCK_ID: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""A clock that never steps, and also runs while the machine is suspended. On macOS, CLOCK_MONOTONIC does that."""
_TOOL_ENVIRONMENT: Final = {"PATH": "/bin:/usr/bin:/usr/sbin", "LC_ALL": "C"}

# -- files --------

_MACOS_FILE_COUNT_MAX: Final = 10_240  # OPEN_MAX
_FS_IOC_GETFLAGS: Final = 0x80086601  # from linux/fs.h
_FS_ENCRYPT_FL: Final = 0x800


def sync_file(descriptor: int) -> None:
    """Make a file or a directory durable. The `fsync` of macOS leaves the data in the cache of the drive."""
    if FULL_SYNC is None:
        os.fsync(descriptor)
        return
    try:
        fcntl.fcntl(descriptor, FULL_SYNC)
    except OSError as cause:
        # Network file systems lack the command. After any other error, a second sync could hide lost data.
        if cause.errno not in {errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL}:
            raise
        os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the content and the length of a file durable."""
    if IS_MACOS or not hasattr(os, "fdatasync"):
        sync_file(descriptor)
    else:
        os.fdatasync(descriptor)


def allocate(file: IO[bytes], size_bytes: int) -> None:
    """Take space on the disk for an empty file, or raise OSError."""
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(file.fileno(), 0, size_bytes)
    else:
        file.write(bytes(size_bytes))
        file.flush()


def prefetch(descriptor: int, offset: int, size_bytes: int) -> None:
    """Advise the kernel that a part of a file will be read. macOS decides that by itself."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, offset, size_bytes, os.POSIX_FADV_WILLNEED)


def begin_writeback(descriptor: int, offset: int, size_bytes: int) -> None:
    """Have Linux begin to write a part of a file to the disk, so that unwritten pages do not fill the memory."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, offset, size_bytes, os.POSIX_FADV_DONTNEED)


def open_unnamed_file() -> int:
    """Return the descriptor of a new file without a name. On Linux it needs no writable directory."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("quorate")
    descriptor, path = tempfile.mkstemp()
    os.unlink(path)
    return descriptor


def asks_for_unnamed_file(flags: int) -> bool:
    """Return whether the flags of `os.open` ask for a file without a name."""
    return hasattr(os, "O_TMPFILE") and flags & os.O_TMPFILE == os.O_TMPFILE


def memory_directory() -> str | None:
    """Return a directory whose files are not written to a disk. macOS has none."""
    return "/dev/shm" if os.access("/dev/shm", os.W_OK) else None


def limit_private_memory(pid: int, size_bytes: int) -> None:
    """Have the kernel refuse another process more memory than this, apart from shared memory. Only Linux can.

    Raise OSError, as for the process of another user without the capability CAP_SYS_RESOURCE.
    """
    if sys.platform == "linux":
        resource.prlimit(pid, resource.RLIMIT_DATA, (size_bytes, size_bytes))


def raise_file_limit(wanted_count: int) -> None:
    """Raise the soft limit on open files to a number, or as far as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY:
        wanted_count = min(wanted_count, hard)
    if IS_MACOS:  # its hard limit is infinite, but it may refuse or ignore a higher number
        wanted_count = min(wanted_count, _MACOS_FILE_COUNT_MAX)
    if soft != resource.RLIM_INFINITY and soft < wanted_count:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted_count, hard))


def mount_of(directory: Path, root: Path) -> tuple[str, str, list[Path]]:
    """Return the type, the source and the block devices of a directory's file system. Raise OSError on macOS."""
    mounts = {}
    for line in (root / "proc/self/mountinfo").read_text("utf-8", "surrogateescape").splitlines():
        fields, _, rest = (part.split(" ") for part in line.partition(" - "))
        point = re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), fields[4])
        if directory.is_relative_to(point):
            mounts[len(point)] = fields[2], rest[0], rest[1]
    number, kind, source = mounts[max(mounts, default=0)]
    if kind == "btrfs":  # it has no device number, and may span several devices
        members = root.glob(f"sys/fs/btrfs/*/devices/{Path(source).resolve().name}")
        return kind, source, [device for one in members for device in one.parent.iterdir()]
    return kind, source, [root / "sys/dev/block" / number]


def has_fscrypt(directory: Path) -> bool:
    """Return whether a file system of Linux encrypts a directory."""
    descriptor, flags = os.open(directory, os.O_RDONLY), bytes(8)
    with suppress(OSError):  # not all file systems have flags
        flags = fcntl.ioctl(descriptor, _FS_IOC_GETFLAGS, flags)
    os.close(descriptor)
    return bool(int.from_bytes(flags[:4], sys.byteorder) & _FS_ENCRYPT_FL)


# -- memory --------

# Controller of a control group (none in version 2) → the file with its limit.
_LIMIT_FILES: Final = {"": "memory.max", "memory": "memory.limit_in_bytes"}


def peak_resident_bytes() -> int:
    """Return the most memory that this process has had."""
    unit_bytes = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit_bytes


def resident_bytes() -> int:
    """Return the memory of this process; on macOS, its peak."""
    try:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
    except OSError:
        return peak_resident_bytes()


def memory_limits(root: Path) -> Iterator[int]:
    """Yield the limits of the containers and services around this process, in bytes."""
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text(encoding="utf-8").splitlines():
            _, controller, name = line.split(":", 2)
            if controller in _LIMIT_FILES:
                group = Path(name.lstrip("/"))
                for one in (group, *group.parents):
                    with suppress(OSError, ValueError):  # "max" is no limit
                        yield int((root / "sys/fs/cgroup" / controller / one / _LIMIT_FILES[controller]).read_bytes())


def available_memory_bytes() -> int:
    """Return what programs can take without swapping. Within a limit, and on macOS, assume a quarter of the memory."""
    machine_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    available_bytes = machine_bytes // 4
    with suppress(OSError):
        if found := re.search(rb"MemAvailable: *(\d+) kB", Path("/proc/meminfo").read_bytes()):
            available_bytes = int(found[1]) << 10
    return min([available_bytes, *(limit // 4 for limit in memory_limits(Path("/")))])


def limit_memory(size_bytes: int) -> None:
    """Make allocations beyond a size fail. macOS cannot, so there each call ends a process that has grown beyond it."""
    if not IS_MACOS:
        with suppress(ValueError):  # the system has a lower limit
            resource.setrlimit(resource.RLIMIT_DATA, (size_bytes, resource.getrlimit(resource.RLIMIT_DATA)[1]))
    elif resident_bytes() > size_bytes:
        os.write(2, b"process %d ends, because it uses more than %d MiB\n" % (os.getpid(), size_bytes >> 20))
        os._exit(1)


def die_first_without_memory() -> None:
    """Ask Linux to end this process before any other if the machine has no memory left."""
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000", encoding="ascii")


# -- other processes --------


class ThreadUsage(NamedTuple):
    """The processor time of a thread, and how often it has begun to wait."""

    tick_count: int
    sleep_count: int


def _has_proc() -> bool:
    try:
        return bool(Path("/proc/self/stat").read_bytes())
    except OSError:
        return False


def _output_of(*command: str) -> tuple[int, list[str]]:
    """Run a tool of the system; return the id of its process and its lines. A missing tool prints nothing."""
    null = subprocess.DEVNULL
    try:
        with subprocess.Popen(command, stdin=null, stdout=subprocess.PIPE, stderr=null, env=_TOOL_ENVIRONMENT) as tool:
            return tool.pid, tool.communicate()[0].decode(errors="replace").split("\n")
    except OSError:
        return 0, []


def _ps(column: str, *options: str) -> dict[int, str]:
    """Return a column of `ps` by process, without that of `ps` itself."""
    own_id, lines = _output_of("ps", *options, "-o", "pid=", "-o", f"{column}=")
    rows = (line.strip().partition(" ") for line in lines)
    return {int(first): rest.strip() for first, _, rest in rows if first.isdigit() and int(first) != own_id}


def _stat_fields(directory: Path) -> list[bytes]:
    """Return the fields of proc_pid_stat(5) from the third on: state, parent, and at 11 and 12 the ticks."""
    return (directory / "stat").read_bytes().rpartition(b")")[2].split()


def parents_by_process() -> dict[int, int]:
    """Return the parent of each process of the machine."""
    if not _has_proc():
        return {process_id: int(parent) for process_id, parent in _ps("ppid", "-A").items()}
    parents = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, IndexError):  # it has exited
            parents[int(name)] = int(_stat_fields(Path("/proc", name))[1])
    return parents


def command_lines() -> dict[int, str]:
    """Return the command line of each process of the machine, or the title that it has set. A zombie has none."""
    if not _has_proc():
        return _ps("command", "-A", "-ww")
    lines = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # it has exited
            lines[int(name)] = os.fsdecode(Path("/proc", name, "cmdline").read_bytes().replace(b"\0", b" ").strip())
    return lines


def has_open_file(process_id: int, path: Path) -> bool:
    """Return whether a process has a file open; False for a process of another user."""
    if not _has_proc():
        return str(process_id) in _output_of("lsof", "-t", "--", str(path))[1]
    return str(path.resolve()) in _links(Path(f"/proc/{process_id}/fd"))


def backends_die_first() -> dict[str, str]:
    """Return the variables with which the children of a postmaster are ended first if Linux has no memory left."""
    return {"PG_OOM_ADJUST_FILE": "/proc/self/oom_score_adj", "PG_OOM_ADJUST_VALUE": "500"} if _has_proc() else {}


def processor_s(process_id: int) -> float:
    """Return the processor time of a process; 0 if it has ended."""
    with suppress(OSError, LookupError):
        if _has_proc():
            fields = _stat_fields(Path(f"/proc/{process_id}"))
            return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        parts = re.split("[-:]", _ps("time", "-p", str(process_id))[process_id])  # [[days-]hours:]minutes:seconds
        return sum(float(part) * unit_s for part, unit_s in zip(reversed(parts), (1, 60, 3_600, 86_400), strict=False))
    return 0.0


def core_count() -> int:
    """Return how many cores this process may use, also within the quota of a container."""
    count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    with suppress(OSError, ValueError):  # "max" is no limit
        quota_us, period_us = map(int, Path("/sys/fs/cgroup/cpu.max").read_bytes().split())
        return max(1, min(count, quota_us // period_us))
    return count


def idle_processor_s() -> float:
    """Return for how long the cores of the machine have been idle or have waited for a disk, in sum; 0 on macOS."""
    with suppress(OSError, ValueError), open("/proc/stat", "rb") as file:
        return sum(map(int, file.readline().split()[4:6])) / os.sysconf("SC_CLK_TCK")
    return 0.0


def disk_wait_count(process_id: int) -> int | None:
    """Return how often a process has begun to wait, if it waits for a disk now; otherwise, and on macOS, None."""
    with suppress(OSError, LookupError):
        status = Path(f"/proc/{process_id}/status").read_bytes()
        if b"\nState:\tD" in status:
            return int(status.partition(b"\nvoluntary_ctxt_switches:")[2].split()[0])
    return None


def thread_usage(process_id: int) -> dict[int, ThreadUsage] | None:
    """Return the threads of a process by their native ids, which only Linux shows; None if it is suspended."""
    if not _has_proc():
        state = _ps("state", "-p", str(process_id)).get(process_id, "")
        return None if state.startswith("T") else {}
    usage = {}
    with suppress(OSError):
        for path in Path(f"/proc/{process_id}/task").iterdir():
            fields = _stat_fields(path)
            if fields[0] in (b"T", b"t"):
                return None
            sleeps = (path / "status").read_bytes().partition(b"\nvoluntary_ctxt_switches:")[2].split() or [b"0"]
            usage[int(path.name)] = ThreadUsage(int(fields[11]) + int(fields[12]), int(sleeps[0]))
    return usage


# -- children --------

_prctl: Final = getattr(ctypes.CDLL(None), "prctl", None)
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
# RLIMIT_LOCKS, which Linux has ignored since 2.4.25. All descendants inherit its value, whatever their session, parent
# or environment becomes, and other processes of the user can read it.
_MARK_LIMIT: Final = 10
# Both kill the process group $1 from the background: the first once the process $2 is gone, the second at the end of
# its input. The first also ends with that group, whose number another one may get.
_POLL_GUARD: Final = '(while kill -s 0 "$2"; do kill -s 0 -- "-$1" || exit; sleep 1; done; kill -s KILL -- "-$1") &'
_PIPE_GUARD: Final = 'exec 3<&0; (read -r _ <&3; kill -s KILL -- "-$1") &'


def signal_at_parent_death(number: signal.Signals = signal.SIGKILL) -> None:
    """In a new child: request a signal for the death of the parent. For macOS, the parent also calls `guard_child`."""
    if _prctl is not None:
        _prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)


def guard_child(process_id: int) -> None:
    """Where `signal_at_parent_death` has no effect, have the process group of a child killed after this process."""
    if _prctl is None:
        _start_guard(_POLL_GUARD, process_id)


def _start_guard(script: str, group_id: int, pipe: int = subprocess.DEVNULL) -> None:
    command = ["sh", "-c", script, "quorate-guard", str(group_id), str(os.getpid())]
    null = subprocess.DEVNULL
    subprocess.call(command, stdin=pipe, stdout=null, stderr=null, env=_TOOL_ENVIRONMENT, start_new_session=True)


def kill_group_at_end() -> list[int]:
    """Have this process's own group killed when it ends, also by SIGKILL. Return descriptors that no child may keep."""
    if not hasattr(fcntl, "F_SETSIG"):
        reading, writing = os.pipe()
        _start_guard(_PIPE_GUARD, os.getpid(), reading)
        os.close(reading)
        return [writing]
    # When the kernel closes one end, it signals the owner of the other.
    ends = [one.detach() for one in socket.socketpair()]
    for end in ends:
        with suppress(OSError):
            fcntl.fcntl(end, fcntl.F_SETOWN, -os.getpid())
            fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
    return ends


def adopt_orphans() -> None:
    """Become the parent of descendants whose parent ends. macOS cannot do that."""
    if _prctl is not None:
        _prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def _marks_by_limit() -> bool:
    return hasattr(resource, "prlimit") and _has_proc()


def mark_descendants(mark: int) -> None:
    """Give a large random number to all future descendants. On macOS, one with an environment of its own lacks it."""
    if _marks_by_limit():
        with suppress(ValueError, OSError):
            resource.prlimit(0, _MARK_LIMIT, (mark, resource.RLIM_INFINITY))
    else:
        os.environ["_QUORATE_MARK"] = str(mark)


def marks_by_process(mark: int) -> dict[int, bool]:
    """Return for each process whether it has a mark."""
    if not _marks_by_limit():
        # `ps` shows the arguments and the environment as they were at the start of the program. So a child of fork()
        # is found only if the number is also among the arguments of its parent, as it is in a worker.
        return {process_id: str(mark) in text for process_id, text in _ps("command", "xeww").items()}
    found = {}
    for process_id in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError):
            found[process_id] = resource.prlimit(process_id, _MARK_LIMIT)[0] == mark
    return found


def prepare_forked_child() -> None:
    """Keep libpq from Kerberos, and urllib from the system's proxies: after fork(), both crash on macOS."""
    if IS_MACOS:
        os.environ.setdefault("PGGSSENCMODE", "disable")
        os.environ.setdefault("no_proxy", os.environ.get("NO_PROXY") or "localhost")


def preloading(library: Path) -> dict[str, str]:
    """Return the variables with which a program of Linux uses a library, and the allocator of the C library."""
    return {"LD_PRELOAD": f"{library}:libc.so.6"}


# -- sockets --------

SECOND_LOOPBACK: Final = "127.0.0.2"
"""On macOS, only after `sudo ifconfig lo0 alias 127.0.0.2`."""
LOSES_SOCKETS_IN_TRANSIT: Final = IS_MACOS
"""Whether the sender of a socket must keep it open until the other process has it, as `multiprocessing` does there."""

# Source: sock_diag(7), netlink(7).
_SOCK_DIAG = 4  # the netlink family
_BY_FAMILY = 20  # SOCK_DIAG_BY_FAMILY, the type of request and answer
_REQUEST = 0x001  # NLM_F_REQUEST
_REQUEST_DUMP = 0x301  # NLM_F_REQUEST, NLM_F_DUMP
_ERROR, _DONE = 2, 3  # types of replies
_ESTABLISHED = 1 << 1
_HEADER = struct.Struct("=IHHII")
# inet_diag_msg: family, state, timer, retransmits; ports, source, target; interface, cookie; expiry; two queues, uid,
# inode
_ANSWER = struct.Struct("=4B4x16s16s12x4xIIII")
_ANSWER_BYTES_MAX = 65_536


def unix_address(text: str) -> str:
    """Return the address for a path, or for "@name" in the abstract namespace of Linux."""
    return "\0" + text[1:] if text.startswith("@") else text


def has_peer_left(connection: socket.socket) -> bool:
    """Return whether the peer has closed a connection or its probes have failed, also if data is still unread."""
    poller = select.poll()
    # Linux has a flag of its own for the peer's close. Other systems report it as POLLHUP.
    poller.register(connection, select.POLLHUP | getattr(select, "POLLRDHUP", 0))
    return bool(poller.poll(0))


def first_ephemeral_port() -> int:
    """Return a port below which the kernel takes none for outgoing connections. Those of macOS begin at 49,152."""
    try:
        return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text(encoding="ascii").split()[0])
    except OSError, ValueError, IndexError:
        return 32_768


def is_port_taken(host: str, port: int) -> bool:
    """Return whether a program listens on an address of this machine."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as cause:
            return cause.errno == errno.EADDRINUSE
    if not IS_MACOS:
        return False
    # There, that also succeeds beside a program that listens on all addresses, and a node would get its clients.
    with socket.socket(family) as probe:
        probe.settimeout(1)
        return probe.connect_ex((host, port)) == 0


def has_connection(process_ids: list[int], local_port: int) -> bool:
    """Return whether one of some processes has the TCP connection with a local port.

    Netlink takes 0.1 ms. If it is not allowed, the table of all sockets takes milliseconds, and `lsof` far longer.
    """
    if not _has_proc():
        _, lines = _output_of("lsof", "-nP", "-Fn", "-a", "-iTCP", "-p", ",".join(map(str, process_ids)))
        return any(f":{local_port}->" in line for line in lines)
    try:
        inodes = list(_ask_kernel(local_port))
    except OSError, AttributeError:  # the latter where there is no netlink
        inodes = list(_read_table(local_port))
    wanted = {f"socket:[{inode}]" for inode in inodes}
    return any(wanted & _links(Path(f"/proc/{one}/fd")) for one in process_ids)


def connected_process(process_ids: Iterable[int], local: tuple[str, int], remote: tuple[str, int]) -> int | None:
    """Return the first of some processes that has the TCP connection between two IPv4 addresses.

    With both ends, Linux finds the socket without a walk through its whole table, which takes milliseconds.
    """
    if not _has_proc():
        return next((process_id for process_id in process_ids if has_connection([process_id], local[1])), None)
    try:
        inodes = [_inode_of_connection(local, remote)]
    except OSError, AttributeError:
        inodes = list(_read_table(local[1]))
    if not (wanted := {f"socket:[{inode}]" for inode in inodes if inode}):  # it has been closed
        return None
    return next((process_id for process_id in process_ids if wanted & _links(Path(f"/proc/{process_id}/fd"))), None)


def _inode_of_connection(local: tuple[str, int], remote: tuple[str, int]) -> int:
    hosts = socket.inet_aton(local[0]), socket.inet_aton(remote[0])
    wanted = struct.pack(">HH16s16sI", local[1], remote[1], *hosts, 0) + b"\xff" * 8
    body = struct.pack("=BBBBI", socket.AF_INET, socket.IPPROTO_TCP, 0, 0, _ESTABLISHED) + wanted
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as kernel:
        kernel.settimeout(1.0)
        kernel.send(_HEADER.pack(_HEADER.size + len(body), _BY_FAMILY, _REQUEST, 1, 0) + body)
        data = kernel.recv(_ANSWER_BYTES_MAX)
    if _HEADER.unpack_from(data)[1] != _BY_FAMILY:
        raise OSError("netlink request for a socket failed")
    return int(_ANSWER.unpack_from(data, _HEADER.size)[-1])


def _ask_kernel(local_port: int) -> Iterator[int]:
    """Yield the inodes of established sockets with a local port. Raise OSError if netlink is not available."""
    # The ports are in network byte order. The empty address matches any.
    wanted = struct.pack(">HH", local_port, 0) + bytes(32) + struct.pack("=I", 0) + b"\xff" * 8
    body = struct.pack("=BBBBI", socket.AF_INET, socket.IPPROTO_TCP, 0, 0, _ESTABLISHED) + wanted
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as kernel:
        kernel.settimeout(1.0)
        kernel.send(_HEADER.pack(_HEADER.size + len(body), _BY_FAMILY, _REQUEST_DUMP, 1, 0) + body)
        while True:
            data = kernel.recv(_ANSWER_BYTES_MAX)
            place = 0
            while place + _HEADER.size <= len(data):
                length, kind, *_ = _HEADER.unpack_from(data, place)
                if kind == _DONE:
                    return
                if kind == _ERROR or length < _HEADER.size:
                    raise OSError("netlink request for sockets failed")
                inode = _ANSWER.unpack_from(data, place + _HEADER.size)[-1]
                if inode:  # 0: no owner yet
                    yield inode
                place += (length + 3) & ~3


def _read_table(local_port: int) -> Iterator[int]:
    wanted = f":{local_port:04X}"
    try:
        lines = Path("/proc/net/tcp").read_text(encoding="ascii").splitlines()[1:]
    except OSError:
        return
    for line in lines:
        fields = line.split()
        # Fields: number, local address, remote address, state, …, inode as the tenth; 0 means no owner yet.
        if fields[1].endswith(wanted) and fields[9] != "0":
            yield int(fields[9])


def _links(directory: Path) -> set[str]:
    found: set[str] = set()
    try:
        names = os.listdir(directory)
    except OSError:
        return found
    for name in names:
        try:
            found.add(os.readlink(directory / name))
        except OSError:
            continue  # it has been closed
    return found
