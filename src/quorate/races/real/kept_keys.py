"""Reads the keys of a Redis database, and puts back those that a run has changed.

Real time must not decide a run. So a key has its true time to live only during a command of the run. In between, the
rest of its life is kept here, and shrinks only when the code sleeps.
"""

import importlib
import importlib.util
import math
import re
import time
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from quorate.kernel.errors import UsageError
from quorate.races.fixtures import KEY_COUNT_MAX
from quorate.races.forks import NoVerdict
from quorate.races.outcomes import Record, stored_key_records
from quorate.races.real.kept_rows import PATIENCE_S

_PARKED_MS: Final = 3_600_000
_DUMPED_STRING: Final = 0
_CHECKSUM_BYTES: Final = 8
_SCRIPT_VERBS: Final = (b"EVAL", b"FCALL")
_SCRIPT_CALL: Final = re.compile(rb"""\.p?call\b(?:\(\s*+["'](\w++)["']\s*+,\s*+KEYS\[\w++\]\s*+([,)]))?""")


def redis_driver() -> Any:
    """Return redis-py, or its fork for Valkey."""
    for name in ("redis", "valkey"):
        if importlib.util.find_spec(name):
            return importlib.import_module(name)
    raise UsageError("the argument redis needs the package redis or valkey")


class Usage(NamedTuple):
    """What a command does."""

    keys: list[bytes]
    is_write: bool
    # Whether it may use other keys too.
    is_wide: bool


class _Dump(NamedTuple):
    data: bytes
    # Zero if it does not expire.
    life_ms: int
    read_at_s: float


class KeptKeys:
    """See the module."""

    def __init__(self, url: str, cache_prefixes: tuple[bytes, ...]) -> None:
        driver = redis_driver()
        options = driver.connection.parse_url(url) | {"protocol": 2, "decode_responses": False}
        pool = driver.ConnectionPool(**{"socket_timeout": PATIENCE_S} | options)
        self._connection = pool.make_connection()
        self._refusal = driver.ResponseError
        self._cache_prefixes = cache_prefixes
        # The keys that the proof has changed, as they were before that; None for one that did not exist.
        self._original: dict[bytes, _Dump | None] = {}
        # The content with which each run begins, and what this run has changed.
        self._start: dict[bytes, _Dump] = {}
        self._first_records: dict[bytes, list[Record]] = {}
        self._touched: set[bytes] = set()
        # The keys that have their true time to live → since when.
        self._in_use: dict[bytes, float] = {}
        self._began_s = 0.0
        # How the proof has left its keys, and those that another client has changed since then.
        self._left: dict[bytes, object] = {}
        self._foreign: set[bytes] = set()
        self._lives_ms: dict[bytes, int] = {}
        # All keys, while a command runs that may write any of them.
        self._before_wide: dict[bytes, _Dump] | None = None

    def _ask_all(self, commands: list[tuple[object, ...]]) -> list[Any]:
        self._connection.send_packed_command(self._connection.pack_commands(commands))
        return [self._connection.read_response() for _ in commands]

    def ask(self, *command: object) -> Any:
        """Return the plain reply to a command."""
        return self._ask_all([command])[0]

    def _all_keys(self) -> list[bytes]:
        if self.ask("DBSIZE") > KEY_COUNT_MAX:
            raise UsageError(f"a proof reads at most {KEY_COUNT_MAX:,} keys; give the tests their own Redis database")
        return list(self.ask("KEYS", "*"))

    def _dumps(self, keys: list[bytes]) -> dict[bytes, _Dump]:
        now_s = time.monotonic()
        replies = self._ask_all([(verb, key) for key in keys for verb in ("PTTL", "DUMP")])
        found = zip(keys, replies[::2], replies[1::2], strict=True)
        return {key: _Dump(data, max(0, life_ms), now_s) for key, life_ms, data in found if data and life_ms}

    def usage(self, command: list[bytes], script: bytes | None) -> Usage:
        """Return what a command does. `script` is the text that it runs, if that is known."""
        try:
            keys = self.ask("COMMAND", "GETKEYS", *command)
        except self._refusal:
            keys = []
        if command[0].startswith(_SCRIPT_VERBS):
            return Usage(keys, is_write=True, is_wide=script is None or not self._uses_only_declared_keys(script))
        [info] = self.ask("COMMAND", "INFO", command[0])
        is_write = info is not None and b"readonly" not in info[2]
        return Usage(keys, is_write, is_wide=not keys or command[0].startswith(b"SORT"))

    def _uses_only_declared_keys(self, script: bytes) -> bool:
        for verb, after_key in _SCRIPT_CALL.findall(script):
            [info] = self.ask("COMMAND", "INFO", verb)
            if info is None or (after_key == b"," and (info[4] != 1 or b"movablekeys" in info[2])):
                return False
        return True

    def begin_command(self, read: set[bytes], written: set[bytes], *, is_wide: bool) -> None:
        """Note what commands are about to change, and give their keys the rest of their lives."""
        mortal = (read | written) & self._lives_ms.keys()
        self._notice_others(self._left if is_wide else written | mortal)
        first = sorted((written | mortal) - self._original.keys())
        self._remember(first, self._dumps(first))
        for key in mortal - self._touched:
            if not self.ask("EXISTS", key):  # a fixture has expired in real time
                self.ask("RESTORE", key, _PARKED_MS, self._start[key].data)
        self._touched |= written | mortal
        if is_wide:
            self._before_wide = self._dumps(self.ask("KEYS", "*"))
        self._began_s = time.monotonic()
        self._ask_all([("PEXPIRE", key, self._lives_ms[key]) for key in mortal - self._in_use.keys()])
        self._in_use = dict.fromkeys(written | mortal, self._began_s) | self._in_use

    def _remember(self, keys: Iterable[bytes], dumps: dict[bytes, _Dump]) -> None:
        for key in keys:
            self._original.setdefault(key, dumps.get(key))

    def _signs(self, keys: list[bytes]) -> dict[bytes, object]:
        """Return what changes with each key. The dump of a collection may also change its order by itself."""
        signs: dict[bytes, object] = dict.fromkeys(keys)
        for key, dump in self._dumps(keys).items():
            signs[key] = dump.data if dump.data[0] == _DUMPED_STRING else sorted(dump.data[:-_CHECKSUM_BYTES])
        return signs

    def _notice_others(self, keys: Iterable[bytes]) -> None:
        """Before the proof changes keys again: what another client has made of one is what remains in the end."""
        signs = self._signs([key for key in keys if key in self._left])
        changed = [key for key, sign in signs.items() if sign != self._left.pop(key)]
        self._foreign.update(changed)
        self._original |= dict.fromkeys(changed) | self._dumps(changed)

    def end_command(self, watched: set[bytes]) -> list[bytes]:
        """Take over the lives of the keys that the commands have used, and return those that have a new one.

        A watched key keeps its true time to live, because WATCH would take another one for a change.
        """
        self._find_wide_changes()
        renewed = {}
        for key, rest_ms in zip(self._in_use, self._ask_all([("PTTL", key) for key in self._in_use]), strict=True):
            most_ms = rest_ms + math.ceil((time.monotonic() - self._in_use[key]) * 1000) + 1
            if rest_ms < 0:
                self._lives_ms.pop(key, None)
            elif not rest_ms <= self._lives_ms.get(key, -1) <= most_ms:
                renewed[key] = _roundest(rest_ms, most_ms)
        self._lives_ms |= renewed
        self._ask_all([("PEXPIRE", key, _PARKED_MS) for key in self._in_use.keys() - watched if key in self._lives_ms])
        self._left |= self._signs(list(self._in_use.keys() - watched))
        self._in_use = {key: since_s for key, since_s in self._in_use.items() if key in watched}
        return list(renewed)

    def _find_wide_changes(self) -> None:
        if (before := self._before_wide) is None:
            return
        self._before_wide = None
        after = self._dumps(self.ask("KEYS", "*"))
        old, new = ({(key, one.data, bool(one.life_ms)) for key, one in dumps.items()} for dumps in (before, after))
        changed = {key for key, _, _ in old ^ new}
        self._remember(changed, before)
        self._touched |= changed
        self._in_use = dict.fromkeys(changed, self._began_s) | self._in_use

    def age(self, span_ms: int, spared: set[bytes]) -> list[bytes]:
        """Shorten the lives of all keys but some. Return those that must now expire."""
        ended = []
        for key in sorted(self._lives_ms.keys() - spared):
            if self._lives_ms[key] <= span_ms:
                ended.append(key)
            else:
                self._lives_ms[key] -= span_ms
        return ended

    def expire(self, keys: list[bytes]) -> None:
        """Delete keys whose lives have ended."""
        self.begin_command(set(), set(keys), is_wide=False)
        self.ask("DEL", *keys)
        for key in keys:
            self._lives_ms.pop(key, None)

    # -- outcomes --------

    def _records(self, keys: Iterable[bytes]) -> dict[bytes, list[Record]]:
        return {key: self._records_of(key) for key in keys if self.ask("EXISTS", key)}

    def _records_of(self, key: bytes) -> list[Record]:
        records = stored_key_records(key, self.ask)
        if not key.startswith(self._cache_prefixes):
            return records
        if len(records) > 1:  # a cache may lose a whole key, but not one of its members
            records = [Record(subject, (*fields, (".size", str(len(records))))) for subject, fields in records]
        return [Record(f"cache {subject.removeprefix('key ')}", fields) for subject, fields in records]

    def begin_runs(self) -> list[Record]:
        """Make the present content the start of each run, and return it."""
        self._start = self._dumps(self._all_keys())
        for key in self._touched & self._lives_ms.keys():
            self._start[key] = self._start[key]._replace(life_ms=self._lives_ms[key])
        self._first_records = self._records(sorted(self._start))
        self.undo_run()
        return [one for records in self._first_records.values() for one in records]

    def changes(self) -> tuple[list[Record], list[Record]]:
        """Return the keys that the run has used, as they are and as they were."""
        self._notice_others(self._touched)
        if self._foreign:
            raise NoVerdict(f"another client writes {min(self._foreign)!r}; give the test its own Redis database")
        keys = sorted(self._touched)
        self._left |= self._signs(keys)
        added = [one for records in self._records(keys).values() for one in records]
        return added, [one for key in keys for one in self._first_records.get(key, ())]

    # -- putting back --------

    def undo_run(self) -> None:
        """Put back what the run has changed."""
        self._find_wide_changes()
        self._notice_others(self._touched)
        for key in self._touched:
            if (dump := self._start.get(key)) is None:
                self.ask("DEL", key)
            else:
                self.ask("RESTORE", key, _PARKED_MS if dump.life_ms else 0, dump.data, "REPLACE")
        self._left |= self._signs(list(self._touched))
        self._touched = set()
        self._in_use = {}
        self._lives_ms = {key: dump.life_ms for key, dump in self._start.items() if dump.life_ms}

    def undo_all(self) -> None:
        """Put back all that the proof has changed. A key expires when it would have without the proof."""
        self._find_wide_changes()
        self._notice_others(self._left)
        for key, dump in self._original.items():
            if dump is None:
                self.ask("DEL", key)
                continue
            rest_ms = max(1, dump.life_ms - round((time.monotonic() - dump.read_at_s) * 1000))
            self.ask("RESTORE", key, rest_ms if dump.life_ms else 0, dump.data, "REPLACE")
        self._original = {}
        self._start = {}
        self._touched = set()
        self.undo_run()


def _roundest(least_ms: int, most_ms: int) -> int:
    """Return the life that a command most likely gave, which must not depend on how soon it was read."""
    return next(life for unit in (1000, 100, 10, 1) if (life := math.ceil(least_ms / unit) * unit) <= most_ms)
