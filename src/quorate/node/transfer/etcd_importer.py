"""Imports keys of etcd into the etcd port. All calls block.

A lease keeps its id, its granted time and its remaining time, so its holder can go on renewing it.
Keys get new revisions. Those with leases are written last, one at a time and in the order of their creation, because
locks and elections go to the oldest key.
"""

import contextlib
import queue
import tempfile
import threading
import time
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from quorate.kernel.errors import Denied, QuorateError, Refused
from quorate.node.transfer.comparison import DIFFERENT
from quorate.node.transfer.etcd_gateway import Gateway, encoded
from quorate.node.transfer.etcd_leases import LeaseCopies
from quorate.node.transfer.json_lines import EtcdKey, JsonFile, JsonWriter
from quorate.node.transfer.pieces import Name, Options
from quorate.node.transfer.report import Report
from quorate.node.transfer.scratch import Names, Sorter

_BATCH_COUNT, _BATCH_BYTES = 100, 512 << 10
PLACE: Final = "etcd"


def _batches(keys: Iterable[EtcdKey]) -> Iterator[list[EtcdKey]]:
    batch: list[EtcdKey] = []
    size_bytes = 0
    for one in keys:
        if batch and (len(batch) == _BATCH_COUNT or size_bytes + len(one.value) > _BATCH_BYTES):
            yield batch
            batch, size_bytes = [], 0
        batch.append(one)
        size_bytes += len(one.value)
    if batch:
        yield batch


def _has_ended(one: EtcdKey) -> bool:
    return bool(one.lease) and not one.lease_ttl_s


def _is_equal(one: EtcdKey, found: dict[str, Any] | None) -> bool:
    return found is not None and (b64decode(found.get("value", "")), int(found.get("lease", 0))) == (
        one.value,
        one.lease,
    )


class EtcdImporter:
    """Imports into one etcd port."""

    def __init__(self, target: Gateway, report: Report, options: Options) -> None:
        self._target, self._report, self._options = target, report, options
        self._leases = LeaseCopies(target, report)
        self._written_count = 0

    def _read(self, keys: list[bytes]) -> list[dict[str, Any] | None]:
        self._leases.keep()
        reads = [{"request_range": {"key": encoded(key)}} for key in keys]
        responses = self._target.call("kv/txn", {"success": reads})["responses"]
        return [one["response_range"].get("kvs", [None])[0] for one in responses]

    def _each(self, step: Callable[[list[EtcdKey]], object], batch: list[EtcdKey]) -> None:
        """Run a step for a batch; if that is refused, for each key alone."""
        try:
            step(batch)
        except Denied:
            raise
        except Refused as cause:
            if len(batch) == 1:
                self._report.fail(Name(PLACE, batch[0].key), str(cause))
            for one in batch if len(batch) > 1 else ():
                self._each(step, [one])

    def _put(self, batch: list[EtcdKey], compared: Iterable[dict[str, Any]] = ()) -> bool:
        for one in batch:
            self._leases.grant(one)
        puts = [{"key": encoded(one.key), "value": encoded(one.value), "lease": str(one.lease)} for one in batch]
        request = {"compare": list(compared), "success": [{"request_put": put} for put in puts]}
        return bool(self._target.call("kv/txn", request).get("succeeded"))

    def _write(self, batch: list[EtcdKey]) -> None:
        wanted, compared = [], []
        for one, found in zip(batch, self._read([one.key for one in batch]), strict=True):
            if _is_equal(one, found):
                self._leases.grant(one)
            elif found is None or self._options.replaces:
                wanted.append(one)
                revision = "0" if found is None else found["mod_revision"]
                compared.append({"key": encoded(one.key), "target": "MOD", "mod_revision": revision})
        if wanted and self._put(wanted, compared):
            self._written_count += len(wanted)
        elif wanted:
            raise Refused("another client has changed it in the target")
        self._report.progress("copying", self._written_count)

    def _delete(self, batch: list[EtcdKey]) -> None:
        self._leases.keep()
        self._target.call("kv/txn", {"success": [{"request_delete_range": {"key": encoded(one.key)}} for one in batch]})

    def _leased(self, keys: Iterable[EtcdKey]) -> Iterator[EtcdKey]:
        """Yield the keys that have a lease which has not ended, in the order of their creation."""
        with Sorter() as leased:
            for one in keys:
                self._leases.keep()
                if one.lease:
                    leased.extend([(one.create_revision, msgspec.msgpack.encode(one))])
            for data in leased.sorted():
                if not self._leases.has_ended(one := msgspec.msgpack.decode(data, type=EtcdKey)):
                    yield one

    def import_file(self, file: JsonFile, others: Names) -> None:
        """Copy and compare the keys of etcd in a file. `others` gets the keys that only the target has."""
        self._copy(file, others)
        self._leases.finish()

    def _copy(self, file: JsonFile, others: Names) -> None:
        for batch in _batches(one for one in file.etcd_keys() if not one.lease):
            self._each(self._write, batch)
        for one in self._leased(file.etcd_keys()):
            self._each(self._write, [one])
        self._report.say(f"wrote {self._written_count:,} keys of etcd, with {len(self._leases):,} leases")
        self._compare(file.etcd_keys(), others, DIFFERENT)
        if self._options.prunes:
            for batch in _batches(EtcdKey(name.key, b"") for name in others):
                self._each(self._delete, batch)
            self._report.say(f"deleted {len(others):,} keys of etcd that the source does not have")
            others.clear()
        self._report.note_others(others)

    def _compare(self, keys: Iterable[EtcdKey], others: Names, different: str) -> None:
        equal_count = expired_count = 0

        def compare(batch: list[EtcdKey]) -> None:
            nonlocal equal_count, expired_count
            for one, found in zip(batch, self._read([one.key for one in batch]), strict=True):
                seen.add(name := Name(PLACE, one.key))
                if _is_equal(one, found):
                    equal_count += 1
                elif self._leases.has_ended(one):
                    expired_count += 1
                else:
                    self._report.fail(name, "the target does not have it" if found is None else different)
            self._report.progress("comparing", equal_count)

        with Names() as seen:
            for batch in _batches(keys):
                self._each(compare, batch)
            for one in self._target.keys(self._target.revision()):
                self._leases.keep()
                if Name(PLACE, one.key) not in seen:
                    others.add(Name(PLACE, one.key))
        expired = f"; {expired_count:,} have expired" if expired_count else ""
        self._report.say(f"compared: {equal_count:,} keys of etcd are equal in source and target{expired}")

    def import_server(self, source: Gateway, stop: threading.Event | None, on_following: Callable[[], None]) -> None:
        """Copy and compare the keys of one revision. With `stop`, apply changes until it is set, and compare again."""
        self._leases.source, revision = source, source.revision()
        # The copy in a file does not depend on how long the source keeps that revision.
        with tempfile.TemporaryFile() as file, Names() as kept:
            count = export_etcd(source, revision, writer := JsonWriter(file), self._report)
            writer.finish()
            self._report.say(f"read {count:,} keys at revision {revision}; users, roles and history are not copied")
            self._copy(JsonFile(file, "the copy of the source", {}), kept)
            if stop is None:
                self._leases.finish()
                return
            for name in () if self._options.replaces else self._report.failed:
                kept.add(name)
            on_following()
            revision = self._follow(source, revision, stop, kept)
            self._report.say(f"all changes up to revision {revision} are applied; comparing")
            self._report.begin_again()
            with Names() as others:
                self._compare(source.keys(revision), others, "source and target differ")
                for name in others:
                    if name not in kept:
                        self._report.fail(name, "only the target has it")
            self._leases.finish()

    def _follow(self, source: Gateway, revision: int, stop: threading.Event, kept: Names) -> int:
        """Apply events until `stop` is set and the revision of that time is reached; return the last revision."""
        arrived: queue.Queue[list[dict[str, Any]] | QuorateError] = queue.Queue(maxsize=4)

        def receive(lists: Iterator[list[dict[str, Any]]]) -> None:
            try:
                for events in lists:
                    arrived.put(events)
            except QuorateError as cause:
                arrived.put(cause)

        with source.watch(revision + 1) as lists:
            threading.Thread(target=receive, args=(lists,), daemon=True).start()
            is_announced = False
            while True:
                is_last, started, goal = stop.is_set(), time.monotonic(), source.revision()
                while revision < goal:  # every revision has an event
                    self._leases.keep()
                    with contextlib.suppress(queue.Empty):
                        if isinstance(events := arrived.get(timeout=0.1), QuorateError):
                            raise events
                        for event in events:
                            self._apply(source, event, kept)
                            revision = int(event["kv"]["mod_revision"])
                    self._report.progress("following", max(0, goal - revision), unit="revisions behind")
                self._leases.keep()
                if self._leases.has_lost:
                    self._rewrite_leased(source.keys(revision), kept)
                if is_last:
                    return revision
                if not is_announced and (is_announced := time.monotonic() - started < 1):
                    self._report.caught_up()
                stop.wait(0.1)

    def _rewrite_leased(self, keys: Iterable[EtcdKey], kept: Names) -> None:
        """Write all keys with leases again. If only the lost ones returned, a lock would pass to its next waiter."""
        self._leases.has_lost = False
        for one in self._leased(keys):
            if self._options.replaces or Name(PLACE, one.key) not in kept:
                self._each(self._delete, [one])
                self._each(self._put, [one])

    def _apply(self, source: Gateway, event: dict[str, Any], kept: Names) -> None:
        one = source.to_key(event["kv"])
        if (name := Name(PLACE, one.key)) in kept and not self._options.replaces:
            self._report.fail(name, DIFFERENT)
        elif event.get("type") == "DELETE" or _has_ended(one):
            self._each(self._delete, [one])
        else:
            self._each(self._put, [one])


def export_etcd(source: Gateway, revision: int, writer: JsonWriter, report: Report) -> int:
    """Write the keys of one revision, except those whose leases have ended since; return their number."""
    count = 0
    for one in source.keys(revision):
        if not _has_ended(one):
            writer.add_etcd(one)
            report.progress("reading etcd", count := count + 1)
    return count
