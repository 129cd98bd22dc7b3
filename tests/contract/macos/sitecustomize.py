"""Hides what only Linux has from each Python that has this folder on its path, and imitates a few parts of macOS."""

import errno
import fcntl
import os
import resource
import select
import signal
import socket
import sys
import time

HIDDEN = {
    os: "fdatasync posix_fallocate posix_fadvise POSIX_FADV_WILLNEED memfd_create pidfd_open eventfd pipe2 splice"
    " copy_file_range sched_getaffinity sched_setaffinity getxattr setxattr listxattr getrandom waitid unshare setns"
    " getresuid setresuid timerfd_create O_TMPFILE O_DIRECT O_NOATIME O_PATH",
    fcntl: "F_SETSIG F_SETLEASE F_SETPIPE_SZ F_ADD_SEALS",
    resource: "prlimit RUSAGE_THREAD",
    select: "epoll POLLRDHUP",
    signal: "pidfd_send_signal sigwaitinfo sigtimedwait SIGRTMIN SIGPWR",
    socket: "AF_NETLINK TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_QUICKACK TCP_CORK TCP_INFO SO_PEERCRED SOCK_CLOEXEC"
    " SOCK_NONBLOCK MSG_MORE",
    time: "CLOCK_BOOTTIME CLOCK_TAI pthread_getcpuclockid",
}
HIDDEN_FOLDERS = ("/proc/", "/sys/", "/dev/shm/")
F_FULLFSYNC = 51


def is_hidden(path):
    return isinstance(path, str | bytes | os.PathLike) and f"{os.fsdecode(path)}/".startswith(HIDDEN_FOLDERS)


def refuse(event, args):
    if event in ("open", "os.listdir", "os.scandir") and is_hidden(args[0]):
        if not sys._getframe(1).f_globals["__name__"].startswith("psutil"):  # tests use it, and it supports macOS
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), args[0])
    elif event == "ctypes.dlsym" and args[1] == "prctl":
        raise AttributeError("prctl")


def without_hidden_paths(exists):
    return lambda path, *args, **options: not is_hidden(path) and exists(path, *args, **options)


def with_full_sync(control, sync):
    return lambda file, command, *args: sync(file) if command == F_FULLFSYNC else control(file, command, *args)


def imitate_kqueue(real_poll):
    """Make a selector the default that knows only real descriptors, whatever replaces `select.poll`."""
    import selectors

    class KqueueSelector(selectors.PollSelector):
        def __init__(self):
            super().__init__()
            self._selector = real_poll()

    selectors.DefaultSelector = selectors.KqueueSelector = KqueueSelector
    del selectors.EpollSelector


if __name__ == "sitecustomize":
    socket.TCP_KEEPALIVE = socket.TCP_KEEPIDLE
    fcntl.F_FULLFSYNC = F_FULLFSYNC
    fcntl.fcntl = with_full_sync(fcntl.fcntl, os.fsync)
    imitate_kqueue(select.poll)
    for module, names in HIDDEN.items():
        for name in names.split():
            vars(module).pop(name, None)
    os.process_cpu_count = os.cpu_count  # as `os` defines it where `sched_getaffinity` is missing
    os.path.exists, os.access = without_hidden_paths(os.path.exists), without_hidden_paths(os.access)
    sys.addaudithook(refuse)
