"""Cells: independent clusters that each serve some customers, and a directory that says which.

The directory is only a hint. A cell serves a customer while its own marker names it, and every transaction requires
that this marker has not changed. A move with epoch e takes these steps:

    directory   (e, source, target)
    target      marker (e, source)      ends the last step of any earlier move
    source      marker (e, target)      no cell serves
    target      copy the keys           only while its marker has epoch e
    target      marker (e + 1, target)  the target serves
    source      delete the keys         only while its marker has epoch e
    directory   (e + 1, target)

Epochs of markers only grow, so any process may repeat any step at any time.
"""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from quorate.base.env import restarted
from quorate.client import Database, Item, Transaction, Value, back_off, signatures
from quorate.kernel.errors import Conflict, IndefiniteError, OperationError, QuorateError, UsageError
from quorate.placement import Placement, Rendezvous
from quorate.services.telemetry import observe
from quorate.services.values import check_name

T = TypeVar("T")

_ROUTES: Final = "quorate:cells:route:"
_WAIT_S_MAX: Final = 10.0
_LEASE_S: Final = 3.0
_BATCH_BYTES: Final = 256 << 10
_log = logging.getLogger(__name__)


class _Route(NamedTuple):
    """An entry of the directory, or a marker."""

    epoch: int
    cell: str
    # In the directory, during a move.
    target: str = ""


class _MovedError(Exception):
    """Carries the cell to try next."""


_decode: Final = msgspec.json.Decoder(_Route).decode
_encode: Final = msgspec.json.encode


def _marker_key(customer: str) -> str:
    return f"quorate:cells:{{{customer}}}"


class CustomerTransaction:
    """A transaction on the keys of one customer. Other customers may use the same names."""

    def __init__(self, tx: Transaction, customer: str) -> None:
        self._tx, self._prefix = tx, _marker_key(customer) + ":"

    @signatures.get
    async def get(self, key: str, kind: Any = None) -> Any:
        """Return the value of a key, including the transaction's own writes."""
        return await self._tx.get(self._prefix + key, kind)

    def put(self, key: str, value: Value) -> None:
        """Set a key when the transaction is applied."""
        self._tx.put(self._prefix + key, value)

    def delete(self, key: str) -> None:
        """Delete a key when the transaction is applied."""
        self._tx.delete(self._prefix + key)


class Cells:
    """Routes customers to cells. In the background it follows the directory and finishes interrupted moves."""

    def __init__(self, directory: Database, cells: Mapping[str, Database], placement: Placement | None) -> None:
        if not cells or len(set(cells.values())) < len(cells):
            raise UsageError(f"there must be at least one cell, each with its own cluster, got {list(cells)}")
        self._directory = directory
        self._cells = {check_name(name, "the name of a cell"): db for name, db in cells.items()}
        self._placement = placement or Rendezvous(cells)
        for node in self._placement.nodes:
            self._cell(str(node.name))
        self._routes: dict[str, _Route] = {}
        self._start()
        directory.after_fork[self._start] = None

    def _start(self) -> None:
        self._directory.spawn(self._follow(), "follow the directory of cells")

    async def locate(self, customer: str) -> str:
        """Return the cell of a customer by the cached table, which may lag behind a move. Place a new customer."""
        if customer not in self._routes:
            self._learn(customer, await self._directory.run(lambda tx: self._route(tx, customer)))
        return self._routes[customer].cell

    async def run(self, customer: str, body: Callable[[CustomerTransaction], Awaitable[T]]) -> T:
        """Run a transaction in the cell of a customer. The body runs again after a conflict or a move.

        Raises:
            Conflict: A move or other transactions prevented it for ten seconds.
        """
        cell, loop = await self.locate(customer), asyncio.get_running_loop()
        deadline, attempt_count = loop.time() + _WAIT_S_MAX, 0
        while True:
            try:
                with observe("cells.run", cell):
                    return await self._try(cell, customer, body)
            except (Conflict, _MovedError) as cause:
                if loop.time() > deadline:
                    raise Conflict(f"{customer!r} is busy or being moved; nothing was applied") from cause
                if isinstance(cause, _MovedError):
                    cell = cause.args[0]
            await back_off(self._directory.executor, attempt_count)
            attempt_count += 1

    async def _try(self, cell: str, customer: str, body: Callable[[CustomerTransaction], Awaitable[T]]) -> T:
        db, key = self._cell(cell), _marker_key(customer)
        async with db.transaction() as tx:
            marker = await tx.get(key)
            if marker is None:
                tx.put(key, _encode(_Route(0, cell)))
            elif (owner := _decode(marker).cell) != cell:
                raise _MovedError(owner)
            try:
                return await body(CustomerTransaction(tx, customer))
            except Exception as cause:
                if await db.get(key) != marker:  # the body may have missed keys that a move has deleted
                    raise _MovedError(cell) from cause
                raise

    async def move(self, customer: str, *, to: str) -> None:
        """Move a customer to another cell. Its transactions wait while its keys are copied.

        Raises:
            Conflict: It is being moved to a third cell.
            IndefiniteError: The move may have begun. Then the routers finish it.
        """

        async def begin(tx: Transaction) -> _Route:
            route = await self._route(tx, customer)
            if not route.target and route.cell != to:
                route = _Route(route.epoch + 1, route.cell, to)
                tx.put(_ROUTES + customer, _encode(route))
            return route

        await self._cell(to).get(_marker_key(customer))  # no move begins to a cell that is down
        route = await self._directory.run(begin)
        if route.target == to:
            try:
                await self._finish(customer, route, wait=True)
            except OperationError as cause:
                raise IndefiniteError(f"the move of {customer!r} continues in the background after: {cause}") from cause
        elif route.target:
            raise Conflict(f"{customer!r} is being moved to {route.target!r}; try again later")

    def _cell(self, name: str) -> Database:
        if name not in self._cells:
            raise UsageError(f"the cell must be one of {list(self._cells)}, got {name!r}; give every router all cells")
        return self._cells[name]

    async def _route(self, tx: Transaction, customer: str) -> _Route:
        if "}" in check_name(customer, "a customer"):
            raise UsageError(f"a customer must not contain '}}', got {customer!r}")
        if data := await tx.get(_ROUTES + customer):
            return _decode(data)
        route = _Route(0, str(self._placement.owners(customer)[0]))
        tx.put(_ROUTES + customer, _encode(route))
        return route

    def _learn(self, customer: str, route: _Route) -> None:
        self._routes[customer] = max(route, self._routes.get(customer, route))

    @restarted
    async def _follow(self) -> None:
        while True:
            with contextlib.suppress(OperationError):
                async for key, data, _ in self._directory.follow(_ROUTES):
                    if data is not None:
                        customer, route = key.decode().removeprefix(_ROUTES), _decode(data)
                        self._learn(customer, route)
                        if route.target:
                            self._directory.spawn(self._resume(customer, route), "resume a move")
            await asyncio.sleep(_LEASE_S)

    async def _resume(self, customer: str, route: _Route) -> None:
        await asyncio.sleep(_LEASE_S)
        while self._routes[customer] == route:
            try:
                with contextlib.suppress(Conflict):
                    await self._finish(customer, route, wait=False)
            except QuorateError as error:
                _log.warning("the move of %r to %r is delayed: %s", customer, route.target, error)
            await asyncio.sleep(_LEASE_S)

    async def _finish(self, customer: str, route: _Route, *, wait: bool) -> None:
        key, source, target = _marker_key(customer), self._cell(route.cell), self._cell(route.target)
        done = _Route(route.epoch + 1, route.target)
        with observe("cells.move", route.target):
            # The lock only avoids duplicate work. It is in the target, so that the copy does not need the directory.
            async with target.lock(key, lease=_LEASE_S, wait=wait):
                await _advance(target, key, _Route(route.epoch, route.cell))
                await _advance(source, key, _Route(route.epoch, route.target))
                await _for_all_keys(source, target, key, route.epoch, lambda tx, item: tx.put(*item[:2]))
                await _advance(target, key, done)
                await _for_all_keys(source, source, key, route.epoch, lambda tx, item: tx.delete(item.key))
            await _advance(self._directory, _ROUTES + customer, done)
        self._learn(customer, done)


async def _advance(db: Database, key: str, route: _Route) -> None:
    """Store a route or a marker, unless the stored one has at least its epoch."""

    async def advance(tx: Transaction) -> None:
        data = await tx.get(key)
        if data is None or _decode(data).epoch < route.epoch:
            tx.put(key, _encode(route))

    await db.run(advance)


async def _for_all_keys(
    source: Database, db: Database, key: str, epoch: int, write: Callable[[Transaction, Any], None]
) -> None:
    """Write to `db` for each key of a customer in `source`, in batches, while the marker in `db` has this epoch."""
    batch: list[Item] = []

    async def apply(tx: Transaction) -> None:
        if _decode(await tx.get(key) or b"").epoch == epoch:
            for item in batch:
                write(tx, item)

    batch_bytes = 0
    async for item in source.scan(key + ":"):
        item_bytes = len(item.key) + len(item.value or b"")
        if batch_bytes + item_bytes > _BATCH_BYTES:
            await db.run(apply)
            batch, batch_bytes = [], 0
        batch.append(item)
        batch_bytes += item_bytes
    await db.run(apply)


def cells(db: Database, cells: Mapping[str, Database], *, placement: Placement | None = None) -> Cells:
    """Return a router whose directory is in this database.

    Args:
        db: Stores the directory.
        cells: The name of each cell, and a client of its cluster.
        placement: Chooses the cell of a new customer; by default, rendezvous hashing over all cells.
    """
    return Cells(db, cells, placement)
