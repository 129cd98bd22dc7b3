"""A lasting session through `psql`, which knows every kind of login that a source may ask for.

It never connects again. So a link that has taken a lock either still has it, or can do nothing.
"""

import contextlib
import json
import math
import os
import secrets
import select
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, Self, TypeVar

from quorate.postgresql.imports.clients import Clients, Place
from quorate.postgresql.session import SqlFailed

T = TypeVar("T")

LOCK_NOT_AVAILABLE: Final = "55P03"
CLIENT_VERSION_MIN: Final = 15
"""An earlier `psql` shows only the last result of several statements."""
_TIMEOUT_S: Final = 120.0
# These override what is set for the login or the database. The server ends the session of a lost machine in 20 s.
_SETTINGS: Final = {
    "application_name": "quorate move",
    "search_path": "pg_catalog",
    "client_encoding": "UTF8",
    "client_min_messages": "error",
    "standard_conforming_strings": "on",
    "default_transaction_read_only": "off",
    "default_transaction_isolation": "read committed",
    "synchronous_commit": "on",
    "statement_timeout": "0",
    "lock_timeout": "3s",
    "idle_session_timeout": "0",
    "idle_in_transaction_session_timeout": "0",
    "transaction_timeout": "0",
    "jit": "off",
    "tcp_keepalives_idle": "5",
    "tcp_keepalives_interval": "5",
    "tcp_keepalives_count": "3",
    "tcp_user_timeout": "20000",
}
_SET_ALL: Final = f"""SELECT count(pg_catalog.set_config(key, value, false))
FROM pg_catalog.json_each_text('{json.dumps(_SETTINGS)}') WHERE pg_catalog.current_setting(key, true) IS NOT NULL"""


class Link:
    """Its methods raise SqlFailed, whose text has the server's message but never the statement."""

    def __init__(self, clients: Clients, place: Place) -> None:
        self.clients, self.place = clients, place
        # By `time.monotonic`. A statement that has not returned by then ends the link.
        self.deadline = math.inf
        self._marker = secrets.token_hex(8)
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115  (`close` closes it)
        options = ("--no-psqlrc", "--no-password", "--quiet", "--no-align", "--tuples-only")
        self._process = subprocess.Popen(
            [clients.directory / "psql", f"--dbname={place.connection}", *options],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            env=place.variables,
            start_new_session=True,  # at Ctrl-C it would cancel a commit that waits for the standbys
        )
        try:
            self.run(_SET_ALL)
            self.version: int = self.value("SELECT current_setting('server_version_num')::int / 10000")
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    @property
    def is_open(self) -> bool:
        """Whether it can take another statement."""
        return self._process.poll() is None

    def run(self, *statements: str, timeout_s: float = _TIMEOUT_S) -> str:
        """Send some statements as one transaction, and return the output."""
        return self._exchange(" \\; ".join(statements) + ";", timeout_s)

    def rows(self, query: str, *, timeout_s: float = _TIMEOUT_S) -> list[list[Any]]:
        """Return the rows of a query, with the types that JSON gives its values."""
        text = self.run(f"SELECT coalesce(json_agg(q), '[]') FROM ({query}) q", timeout_s=timeout_s)
        rows: list[list[Any]] = json.loads(text, object_pairs_hook=lambda pairs: [value for _name, value in pairs])
        return rows

    def column(self, query: str) -> list[Any]:
        """Return the first value of each row."""
        return [row[0] for row in self.rows(query)]

    def value(self, query: str) -> Any:
        """Return the first value of the first row; None if there is none."""
        return next(iter(self.column(query)), None)

    def used_values(self) -> dict[str, str]:
        """Return where and as whom libpq has connected."""
        variables = {"host": "HOST", "port": "PORT", "user": "USER", "dbname": "DBNAME"}
        return {key: self._exchange(f"\\echo :{name}", _TIMEOUT_S) for key, name in variables.items()}

    def close(self) -> None:
        """Disconnect. The server completes a statement that is running."""
        assert self._process.stdin is not None and self._process.stdout is not None, "both are pipes"
        with contextlib.suppress(OSError):
            self._process.stdin.close()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(0.5)
        self._kill()
        self._process.stdout.close()
        self._errors.close()

    def _kill(self) -> None:
        self._process.kill()
        self._process.wait()

    def _exchange(self, script: str, timeout_s: float) -> str:
        assert self._process.stdin is not None, "it is a pipe"
        if not self.is_open:
            raise SqlFailed(f"{self.place.title}: the connection has ended")
        marker = self._marker
        ending = f"\\echo {marker} :SQLSTATE :LAST_ERROR_MESSAGE\n\\echo {marker}\n"
        self._errors.seek(0)
        self._errors.truncate()
        try:
            with contextlib.suppress(BrokenPipeError):  # the reader finds the end, and the reason
                self._process.stdin.write(f"{script}\n{ending}".encode())
                self._process.stdin.flush()
            answer = self._read_answer(min(self.deadline, time.monotonic() + timeout_s))
        except BaseException:
            self._kill()  # the late answer would pass for that of the next statement
            raise
        output, status, _end = answer.split(marker)
        state, _, message = status.strip().partition(" ")
        if state != "00000":
            raise SqlFailed(f"{self.place.title}: {' '.join(message.split())}", state)
        return output.strip()

    def _read_answer(self, deadline: float) -> str:
        assert self._process.stdout is not None, "it is a pipe"
        answer, end = bytearray(), f"\n{self._marker}\n".encode()
        poll = select.poll()
        poll.register(self._process.stdout, select.POLLIN)
        while not answer.endswith(end):
            if not poll.poll(None if deadline == math.inf else max(0, deadline - time.monotonic()) * 1000):
                raise SqlFailed(f"{self.place.title} has not answered in time")
            if not (data := os.read(self._process.stdout.fileno(), 1 << 16)):
                self._errors.seek(0)
                reason = " ".join(self._errors.read().decode(errors="replace").split()).removeprefix("psql: error: ")
                raise SqlFailed(f"{self.place.title}: {reason[:500] or 'the connection has ended'}")
            answer += data
        return answer.decode(errors="replace")


def together(first: Callable[[], T], second: Callable[[], T]) -> tuple[T, T]:
    """Call two functions at the same time. They must use different links."""
    pool = ThreadPoolExecutor(1)
    other = pool.submit(second)
    pool.shutdown(wait=False)
    try:
        return first(), other.result()
    except Exception:
        other.exception()  # its link is free again only when it has ended
        raise


def batches(items: Sequence[T], count: int) -> Iterator[Sequence[T]]:
    """Yield parts with at most this many items."""
    for start in range(0, len(items), count):
        yield items[start : start + count]
