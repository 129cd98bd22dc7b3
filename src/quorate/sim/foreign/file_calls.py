"""Replacements for file functions: each handles paths on the simulated disk, and calls the original for others."""

import builtins
import errno
import fcntl
import io
import os
import shutil
import tempfile
from collections.abc import Callable
from functools import partial
from typing import Any, Self

from quorate.base.system.operating_system import asks_for_unnamed_file
from quorate.sim.failures import Unsimulated
from quorate.sim.foreign.files import OpenDirectory, Place
from quorate.sim.foreign.hosted import Make, Replacements, on_host
from quorate.sim.interfaces import HostProcess
from quorate.sim.pipes import PipeEnd
from quorate.sim.running import refusal, running_incarnation
from quorate.sim.sockets import DESCRIPTOR_MIN, os_error

_FLAGS = {"r": os.O_RDONLY, "w": os.O_WRONLY | os.O_CREAT | os.O_TRUNC, "a": os.O_WRONLY | os.O_CREAT | os.O_APPEND,
          "x": os.O_WRONLY | os.O_CREAT | os.O_EXCL}  # fmt: skip


class _RandomDevice(io.RawIOBase):
    """`/dev/urandom`: reads the random stream of the running process."""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        view = memoryview(buffer).cast("B")
        view[:] = os.urandom(len(view))
        return len(view)


def _open_of(real: Any) -> Callable[..., Any]:
    def open_(
        incarnation: HostProcess,
        file: Any,
        mode: str = "r",
        buffering: int = -1,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
        closefd: bool = True,  # noqa: FBT001, FBT002  the builtin's signature
        opener: Any = None,
    ) -> Any:
        flags = _flags_of(mode)
        if opener is not None:
            file = opener(file, flags)
        place = Place.of(file)
        if isinstance(file, int) and file >= DESCRIPTOR_MIN:
            raw = incarnation.descriptors[file]
        elif place is not None:
            raw = place.open(flags)
        elif flags == os.O_RDONLY and str(file) in {"/dev/urandom", "/dev/random"}:
            raw = _RandomDevice()
        else:
            _refuse_shared(incarnation, file, mode)
            return real(file, mode, buffering, encoding, errors, newline, closefd)
        if flags & os.O_APPEND:
            raw.seek(0, os.SEEK_END)
        return _buffered(raw, mode, buffering, encoding, errors, newline)

    return on_host(open_)(real)


def _buffered(
    raw: Any, mode: str, buffering: int, encoding: str | None, errors: str | None, newline: str | None
) -> Any:
    """Return a raw file with Python's own buffer and text layer, as the mode requires."""
    if buffering == 0:
        if "b" not in mode:
            raise ValueError("can't have unbuffered text I/O")
        return raw
    size = buffering if buffering > 1 else io.DEFAULT_BUFFER_SIZE
    kind: Any = io.BufferedRandom if "+" in mode else io.BufferedReader if "r" in mode else io.BufferedWriter
    buffered = kind(raw, size)
    if "b" in mode:
        return buffered
    text = io.TextIOWrapper(buffered, encoding or "utf-8", errors, newline, line_buffering=buffering == 1)
    text.mode = mode  # type: ignore[misc]
    return text


def _flags_of(mode: str) -> int:
    kinds = [letter for letter in mode if letter in _FLAGS]
    if len(kinds) != 1 or set(mode) - set("rwaxbt+") or len(set(mode)) != len(mode) or {"b", "t"} <= set(mode):
        raise ValueError(f"invalid mode: {mode!r}")
    return _FLAGS[kinds[0]] & ~os.O_WRONLY | os.O_RDWR if "+" in mode else _FLAGS[kinds[0]]


def _refuse_shared(incarnation: HostProcess, file: Any, mode: str) -> None:
    if incarnation.host.number == 0 or isinstance(file, int) or not set(mode) & set("wax+"):
        return
    # pytest writes bytecode with `open` when a host imports a module.
    if not os.fspath(file) or os.fsdecode(file).startswith("/dev/") or "/__pycache__/" in os.fsdecode(file):
        return
    mount = incarnation.host.world.mount
    reason = f"hosts would share this file, and no fault would reach it: write below {mount}"
    raise refusal(PermissionError(errno.EACCES, reason, os.fsdecode(file)))


def _by_path(act: Callable[..., Any]) -> Make:
    """Return the replacement of a call whose first argument is a path."""

    def make(real: Any) -> Callable[..., Any]:
        def call(path: Any = ".", *args: Any, **keywords: Any) -> Any:
            place = Place.of(path)
            return real(path, *args, **keywords) if place is None else act(place, *args, **keywords)

        return call

    return make


def _by_descriptor(act: Callable[..., Any]) -> Make:
    """Return the replacement of a call whose first argument is a descriptor, or an object that has one."""

    def make(real: Any) -> Callable[..., Any]:
        def call(fd: Any, *args: Any) -> Any:
            number = fd if isinstance(fd, int) else fd.fileno()
            if number < DESCRIPTOR_MIN:
                return real(fd, *args)
            incarnation = running_incarnation()
            opened = None if incarnation is None else incarnation.descriptors.get(number)
            if opened is None:
                raise os_error(errno.EBADF)
            return act(opened, *args)

        return call

    return make


def _os_open(place: Place, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
    if asks_for_unnamed_file(flags):
        raise place.fail(errno.EOPNOTSUPP)
    if place.is_directory:
        return OpenDirectory(place.incarnation, place.path).descriptor
    return place.open(flags).fileno()


def _move_of(real: Any) -> Callable[..., None]:
    def move(src: Any, dst: Any, **keywords: Any) -> None:
        old, new = Place.of(src), Place.of(dst)
        if old is None and new is None:
            real(src, dst, **keywords)
            return
        if old is None or new is None:
            raise os_error(errno.EXDEV)
        if old.inode is not None:
            if new.is_directory:
                raise new.fail(errno.EISDIR)
            old.host.disk.rename(old.name, new.name)
            return
        if not old.is_directory:
            raise old.fail(errno.ENOENT)
        _move_directory(old, new)

    return move


def _move_directory(old: Place, new: Place) -> None:
    if new.inode is not None or new.children():
        raise new.fail(errno.ENOTEMPTY)
    disk, directories = old.host.disk, old.host.directories
    for name in disk.names(old.name + "/"):
        disk.rename(name, new.name + name[len(old.name) :])
    for name in [name for name in directories if name == old.name or name.startswith(old.name + "/")]:
        del directories[name]
        directories[new.name + name[len(old.name) :]] = None
    directories[new.name] = None


def _remove(place: Place, *, dir_fd: int | None = None) -> None:
    if place.inode is None:
        raise place.fail(errno.EISDIR if place.is_directory else errno.ENOENT)
    # The parent stays a directory, also when it becomes empty.
    _keep_parent(place)
    place.host.disk.remove(place.name)


def _keep_parent(place: Place) -> None:
    parent = os.path.dirname(place.name)
    if parent:
        place.host.directories[parent] = None


def _mkdir(place: Place, mode: int = 0o777, *, dir_fd: int | None = None) -> None:
    if place.is_directory or place.inode is not None:
        raise place.fail(errno.EEXIST)
    parent = Place(place.incarnation, os.path.dirname(place.name), os.path.dirname(place.path))
    if not parent.is_directory:
        raise place.fail(errno.ENOENT)
    place.host.directories[place.name] = None


def _rmdir(place: Place, *, dir_fd: int | None = None) -> None:
    if not place.is_directory:
        raise place.fail(errno.ENOTDIR if place.inode is not None else errno.ENOENT)
    if place.children():
        raise place.fail(errno.ENOTEMPTY)
    _keep_parent(place)
    place.host.directories.pop(place.name, None)


def _listdir(place: Place) -> list[str]:
    if not place.is_directory:
        raise place.fail(errno.ENOTDIR if place.inode is not None else errno.ENOENT)
    return place.children()


class Entry:
    """An entry of `os.scandir`."""

    def __init__(self, name: str, place: Place) -> None:
        self.name = name
        self.path = place.path
        self._place = place

    def __fspath__(self) -> str:
        return self.path

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        """Return whether it is a directory."""
        return self._place.inode is None

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        """Return whether it is a file."""
        return self._place.inode is not None

    def is_symlink(self) -> bool:
        """Return False: there are no links."""
        return False

    is_junction = is_symlink

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        """Return kind and size."""
        return self._place.state()


class Scan:
    """An iterator of entries that is also a context manager."""

    def __init__(self, entries: list[Entry]) -> None:
        self._entries = iter(entries)

    def __iter__(self) -> "Scan":
        return self

    def __next__(self) -> Entry:
        return next(self._entries)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the iteration."""
        self._entries = iter(())


def _scandir(place: Place) -> Scan:
    below = f"{place.name}/" if place.name else ""
    return Scan(
        [Entry(name, Place(place.incarnation, below + name, f"{place.path}/{name}")) for name in _listdir(place)]
    )


def _truncate(place: Place, length: int) -> None:
    with place.open(os.O_RDWR) as raw:
        raw.truncate(length)


def _state(place: Place, *, dir_fd: int | None = None, follow_symlinks: bool = True) -> os.stat_result:
    return place.state()


def _may(place: Place, mode: int, **_: Any) -> bool:
    return place.inode is not None or place.is_directory


def _fstat(opened: Any) -> os.stat_result:
    if isinstance(opened, PipeEnd):
        return opened.state()
    place = Place.of(opened.name)
    assert place is not None, "open files are below the mount"
    return place.state()


def _or_again(result: Any) -> Any:
    """Return the result of a raw file; raise BlockingIOError for None, as the functions of `os` do."""
    if result is None:
        raise os_error(errno.EAGAIN)
    return result


_BY_PATH: tuple[tuple[str, Callable[..., Any]], ...] = (
    ("open", _os_open), ("remove", _remove), ("unlink", _remove), ("mkdir", _mkdir), ("rmdir", _rmdir),
    ("listdir", _listdir), ("scandir", _scandir), ("stat", _state), ("lstat", _state), ("access", _may),
    ("truncate", _truncate), ("utime", lambda *_, **__: None), ("chmod", lambda *_, **__: None),
)  # fmt: skip
_BY_DESCRIPTOR: tuple[tuple[str, Callable[..., Any]], ...] = (
    ("fsync", lambda opened: opened.sync()), ("fdatasync", lambda opened: opened.sync()),
    ("close", lambda opened: opened.close()), ("read", lambda opened, count: _or_again(opened.read(count))),
    ("write", lambda opened, data: _or_again(opened.write(data))),
    ("readinto", lambda opened, buffer: _or_again(opened.readinto(buffer))),
    ("lseek", lambda opened, *to: opened.seek(*to)),
    ("ftruncate", lambda opened, size: opened.truncate(size)), ("fstat", _fstat),
)  # fmt: skip


def _refuse_lock(*_: Any) -> None:
    raise refusal(
        Unsimulated(
            "file locks are not simulated, so quorate.open and quorate.join do not work on a host: "
            "run the nodes with world.quorate() and use quorate.connect"
        )
    )


def _temporary_of(real: Any) -> Callable[..., Any]:
    """Return the directory of temporary files: below the mount on a host, the real one elsewhere."""
    return on_host(lambda incarnation: incarnation.host.world.mount if incarnation.host.number else real())(real)


def install(undo: list[Callable[[], None]]) -> None:
    """Make `shutil.rmtree` use paths, since directory descriptors are not fully supported here."""
    space = vars(shutil)
    # From Python 3.14, shutil chooses the function at import.
    for name, value in (("_use_fd_functions", False), ("_rmtree_impl", space["_rmtree_unsafe"])):
        if name in space:
            undo.append(partial(space.__setitem__, name, space[name]))
            space[name] = value


def replacements() -> Replacements:
    """Yield the functions of `os`, and a few others that use files."""
    yield tempfile, "_gettempdir", _temporary_of
    yield builtins, "open", _open_of
    for name, act in _BY_PATH:
        yield os, name, _by_path(act)
    for name, act in _BY_DESCRIPTOR:
        yield os, name, _by_descriptor(act)
    for name in ("flock", "lockf"):
        yield fcntl, name, _by_descriptor(_refuse_lock)
    for name in ("replace", "rename"):
        yield os, name, _move_of
