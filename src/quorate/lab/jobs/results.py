"""The results file of a campaign: JSON lines, each with the address of its job.

Each line is appended and synced immediately, so a killed campaign loses at most its last line. An incomplete last line
is removed when the file is opened again. All other results are reused.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from io import FileIO
from pathlib import Path
from typing import Final, Literal

import msgspec

from quorate.base.system.operating_system import sync_file
from quorate.kernel import decode_text
from quorate.kernel.errors import UsageError
from quorate.lab.jobs.job import Job
from quorate.lab.jobs.reply import Lost, Raised, Returned

VERSION: Final = 1
HEAD: Final = b'{"quorate":"results",'


class Head(msgspec.Struct, frozen=True, kw_only=True):
    """The first line of the file."""

    quorate: Literal["results"]
    version: int
    # Number of seeds per job. It is set by the first campaign and applies to all later ones in this file.
    seeds_per_job: int = 1


class Line(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of one job. Only a `result` is reused; jobs that failed run again."""

    address: str
    task: str
    first_seed: int
    seed_count: int
    # JSON; empty if the job failed.
    result: msgspec.Raw = msgspec.Raw()
    raised: str = ""
    killed: str = ""


class Results:
    """An open results file, created by `open_results`."""

    def __init__(self, path: Path, file: FileIO, seeds_per_job: int) -> None:
        self.path = path
        self._file = file
        # Address → (offset, length) of its line. The results may not fit into memory.
        self._places: dict[str, tuple[int, int]] = {}
        # Messages about repairs made when the file was opened.
        self.repairs: list[str] = []
        self.head = Head(quorate="results", version=VERSION, seeds_per_job=seeds_per_job)
        self._end = 0
        self._load()

    def __len__(self) -> int:
        return len(self._places)

    def _load(self) -> None:
        with open(self._file.fileno(), "rb", closefd=False) as lines:
            # Lines are found again by their offsets, so only the first one is decoded here.
            for number, line in enumerate((part for one in lines for part in one.splitlines(keepends=True)), 1):
                if not line.endswith((b"\n", b"\r")) and (number > 1 or HEAD.startswith(line[: len(HEAD)])):
                    break
                if number == 1:
                    self._read_head(line)
                elif not self._index_line(line):
                    self.repairs.append(f"line {number} of {self.path} is damaged and ignored; its job will run again")
                self._end += len(line)
        if self._file.seek(0, os.SEEK_END) > self._end:
            self.repairs.append(f"the last line of {self.path} was torn and has been removed; its job will run again")
            self._file.truncate(self._end)
        if self._end == 0:
            self._append(msgspec.json.encode(self.head))

    def _read_head(self, line: bytes) -> None:
        try:
            self.head = msgspec.json.decode(decode_text(line, str(self.path)), type=Head)
        except msgspec.DecodeError as cause:
            raise UsageError(f"{self.path} is not a results file: {cause}") from cause
        if self.head.version != VERSION:
            raise UsageError(f"{self.path} has version {self.head.version}, but this program supports only {VERSION}")
        if self.head.seeds_per_job < 1:
            raise UsageError(f"{self.path}: seeds_per_job must be at least 1, got {self.head.seeds_per_job}")

    def _index_line(self, data: bytes) -> bool:
        try:
            line = msgspec.json.decode(data, type=Line)
        except msgspec.DecodeError, UnicodeDecodeError:
            return False
        if line.result:
            self._places[line.address] = (self._end, len(data))
        return True

    def get(self, address: str) -> msgspec.Raw | None:
        """Return the result of a job; None if there is none."""
        place = self._places.get(address)
        if place is None:
            return None
        self._file.seek(place[0])
        return msgspec.json.decode(self._file.read(place[1]), type=Line).result

    def put(self, job: Job, answer: Returned | Raised | Lost) -> None:
        """Save the last answer of a job. It is durable when this returns."""
        line: dict[str, object] = {name: getattr(job, name) for name in ("address", "task", "first_seed", "seed_count")}
        match answer:
            case Returned(result):
                line["result"] = result
            case Raised(sentence):
                line["raised"] = sentence
            case Lost(sentence):
                line["killed"] = sentence
        begin = self._end
        self._append(msgspec.json.encode(line))
        if isinstance(answer, Returned):
            self._places[job.address] = (begin, self._end - begin)

    def _append(self, line: bytes) -> None:
        data = line + b"\n"
        self._file.seek(self._end)
        written = self._file.write(data)
        if written != len(data):
            raise OSError(f"{self.path}: only {written} of {len(data)} bytes could be written")
        sync_file(self._file.fileno())
        self._end += len(data)


@contextmanager
def open_results(path: Path | None, *, seeds_per_job: int = 1) -> Iterator[Results | None]:
    """Open or create a results file for the duration of a block. Without a path, yield None.

    Args:
        path: path of the file.
        seeds_per_job: value for a new file. An existing file keeps its own.

    Raises:
        UsageError: it is not a results file, has another version, or is in use by another campaign.
        OSError: the file cannot be opened or written.
    """
    if path is None:
        yield None
        return
    with FileIO(os.open(path, os.O_RDWR | os.O_CREAT, 0o644), "r+b") as file:
        _lock(path, file)
        yield Results(path, file, seeds_per_job)


def _lock(path: Path, file: FileIO) -> None:
    try:
        import fcntl
    except ImportError:  # file locks are not available on this platform
        return
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as cause:
        raise UsageError(f"another campaign is writing to {path}") from cause
