"""Idempotency keys: a call runs once, and every repetition gets its result.

The record of a key goes from absent to begun to done, and only the holder of the key's tenure changes it. So a holder
that finds "begun" knows that an earlier call was interrupted, and that this call can no longer record a result.
"""

import contextlib
import functools
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, Literal, ParamSpec, TypeVar

import msgspec

from quorate.client import Database, Held, Transaction
from quorate.kernel.errors import Conflict, DefiniteError, IndefiniteError, OperationError, UsageError
from quorate.services.argument_digests import differing_names
from quorate.services.calls import Signature
from quorate.services.scopes import project_of
from quorate.services.telemetry import observe
from quorate.services.values import Span, to_seconds

P = ParamSpec("P")
R = TypeVar("R")
Errors = type[Exception] | tuple[type[Exception], ...]


class InDoubt(IndefiniteError):
    """A call with this idempotency key began, but its result was not recorded."""

    code = "INDOUBT"


class KeyReused(DefiniteError):
    """The idempotency key belongs to a different request."""

    code = "KEYREUSED"


class _Record(msgspec.Struct, array_like=True):
    fingerprint: bytes
    # None: the call has begun.
    result: bytes | None = None
    # The digests of the arguments of a function, by name. Release 0.6.0 neither writes nor reads them.
    arguments: dict[str, str] = {}


@dataclass
class Attempt:
    """One run of the code behind a key."""

    db: Database
    # Whether an earlier call began and recorded no result.
    is_in_doubt: bool
    # Committed with the result; None after it was discarded or committed.
    tx: Transaction | None


_attempt: Final[ContextVar[Attempt | None]] = ContextVar("quorate_once", default=None)


def once_transaction(db: Database) -> Transaction:
    """Return the transaction that is committed with the result of the current `once` function or idempotent request."""
    attempt = _attempt.get()
    if attempt is not None and attempt.db is not db:
        raise UsageError("call once_transaction() on the client that @db.once or the middleware uses")
    if attempt is None or attempt.tx is None:
        raise UsageError("once_transaction() works only during a @db.once function or a request with Idempotency-Key")
    return attempt.tx


@dataclass
class Claim:
    """One call with an idempotency key. See `once` for the options."""

    db: Database
    key: str
    work: Callable[[Attempt], Awaitable[bytes]]
    keep_s: float
    may_repeat: bool
    no_effect: Errors
    fingerprint: bytes = b""
    arguments: dict[str, str] = field(default_factory=dict)

    async def run(self, lease_s: float, *, wait: bool) -> bytes:
        """Return the recorded result; first do the work if there is no result."""
        record = await self._read()
        if record is not None and record.result is not None:
            return record.result
        async with self.db.lock(self.key, lease=lease_s, wait=wait) as held:
            record = await self._read()
            if record is not None and record.result is not None:
                return record.result
            if record is None and not self.may_repeat:
                await self._write(self.db.transaction(), held, None)
            return await self._run_until_recorded(held, is_in_doubt=record is not None and not self.may_repeat)

    async def _run_until_recorded(self, held: Held, *, is_in_doubt: bool) -> bytes:
        """Do the work and record its result, again after each conflict of its transaction."""
        with self.db._contender() as contender:
            while True:
                work = self._work if self.may_repeat else self._try
                tx = self.db.transaction()
                try:
                    tx, result = await work(tx, held, is_in_doubt=is_in_doubt)
                except Exception as error:
                    if not (self.may_repeat and tx._maybe_note_conflict(error) and contender.may_repeat(tx)):
                        raise
                    await contender.wait(tx)
                    continue
                try:
                    await self._write(tx, held, result)
                except DefiniteError as cause:
                    if isinstance(cause, Conflict) and contender.may_repeat(tx):
                        await contender.wait(tx)
                        continue
                    if self.may_repeat:
                        raise
                    raise InDoubt(f"the call for {self.key!r} ran, but its result was not recorded: {cause}") from cause
                return result

    async def _try(self, tx: Transaction, held: Held, *, is_in_doubt: bool) -> tuple[Transaction, bytes]:
        try:
            return await self._work(tx, held, is_in_doubt=is_in_doubt)
        except self.no_effect:
            if not is_in_doubt:
                with contextlib.suppress(OperationError):
                    async with self.db.transaction(while_held=held) as removal:
                        removal.delete(self.key)
            raise
        except DefiniteError as cause:  # one step did not happen, but earlier ones may have
            raise InDoubt(f"the call for {self.key!r} began, then failed: {cause}") from cause

    async def _work(self, tx: Transaction, held: Held, *, is_in_doubt: bool) -> tuple[Transaction, bytes]:
        tx._handler_lock, kept = held.name, None
        attempt, outer = Attempt(self.db, is_in_doubt, tx), _attempt.get()
        _attempt.set(attempt)
        try:
            result, kept = await self.work(attempt), attempt.tx
            return kept or self.db.transaction(), result
        finally:
            if kept is None:
                tx.leave()
            attempt.tx = None
            _attempt.set(outer)

    async def _read(self) -> _Record | None:
        data = await self.db.get(self.key)
        record = None if data is None else msgspec.msgpack.decode(data, type=_Record)
        if record is not None and record.fingerprint != self.fingerprint:
            raise KeyReused("the idempotency key was used for a different request; use a new key")
        if record is not None and (names := differing_names(record.arguments, self.arguments)):
            raise KeyReused(
                f"{self.key!r} was used with another value of {', '.join(names)}; use a new key, or declare "
                f"once(…, ignore={names}) if the result does not depend on that"
            )
        return record

    async def _write(self, tx: Transaction, held: Held, result: bytes | None) -> None:
        record = msgspec.msgpack.encode(_Record(self.fingerprint, result, self.arguments))
        tx.require(held)
        tx.execute("SET", self.key, record, "PX", round(self.keep_s * 1000))
        try:
            await tx.commit()
        finally:
            tx.leave()


async def prefix_of_key(db: Database, key: str) -> str:
    """Return what separates an idempotency key from those of other projects."""
    project = project_of(db)
    await project.learn(db)
    return project.prefix_for(key)


def check_resolve(resolve: object) -> None:
    """Raise UsageError unless a value says what to do after an interrupted call."""
    if not callable(resolve) and resolve not in (None, "repeat"):
        raise UsageError(f'resolve must be a function, "repeat" or None, got {resolve!r}')


def once(
    db: Database,
    key: str,
    *,
    keep: Span = "24h",
    resolve: Callable[..., Awaitable[Any]] | Literal["repeat"] | None = None,
    no_effect: Errors = (),
    lease: Span = 15,
    ignore: Sequence[str] = (),
) -> Callable[[Callable[P, Awaitable[R]]], Callable[P, Coroutine[Any, Any, R]]]:
    """Decorate a function so that it runs once per key in the cluster. Other calls wait for its result.

    Args:
        db: Stores the results.
        key: A template that is filled in with the arguments, such as "charge:{order.id}".
        keep: How long a key is remembered.
        resolve: What a call does if an earlier one crashed or raised. None: raise InDoubt. "repeat": run the function
            again. A function: run it instead, with the same arguments; it finds out what happened and finishes the job.
        no_effect: Errors of the function that mean that nothing happened, so that it may run again.
        lease: How long other calls wait for a process that is gone.
        ignore: Parameters that may differ among the calls with one key. Another difference raises KeyReused.
    """
    keep_s, lease_s = to_seconds(keep, "keep", least=1), to_seconds(lease, "lease", least=1)
    check_resolve(resolve)

    def decorate(function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R]]:
        signature = Signature(function, [key])
        signature.check_parameters(ignore, "ignore")

        @functools.wraps(function)
        async def call(*args: P.args, **kwargs: P.kwargs) -> Any:
            [filled] = signature.keys(args, kwargs)
            name = f"quorate:once:{await prefix_of_key(db, filled)}{filled}"

            async def work(attempt: Attempt) -> bytes:
                chosen = resolve if attempt.is_in_doubt else function
                if not callable(chosen):
                    raise InDoubt(f"an earlier call may have happened; pass resolve=, or delete {name!r} to run again")
                return signature.encode(await chosen(*args, **kwargs))

            with observe("once.call", signature.name):
                arguments = signature.digests(args, kwargs, ("self", "cls", *ignore))
                claim = Claim(db, name, work, keep_s, resolve == "repeat", no_effect, arguments=arguments)
                return signature.decode(await claim.run(lease_s, wait=True))

        return call

    return decorate
