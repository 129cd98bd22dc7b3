"""Turns asynchronous methods into synchronous ones, which run on an event loop in another thread."""

import asyncio
import functools
import inspect
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from concurrent.futures import CancelledError, Future, wait
from types import FunctionType, GenericAlias
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, get_args

from quorate.api.blocking.sockets import SocketPool
from quorate.base.runtime import new_thread_loop, no_thread
from quorate.base.system.shutdown import LastingPool
from quorate.client import (
    ClosedError,
    abandon,
    binding,
    direct_call,
    enclosing_blocks,
    fork_count,
    set_enclosing_blocks,
)
from quorate.client import binding as forks
from quorate.kernel.errors import Stopped, UsageError
from quorate.services import refuse_in_workflow, running_loop

P = ParamSpec("P")
T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])
W = TypeVar("W", bound="Twin[Any]")

_CLOSED_DURING_CALL = "the database was closed during the call, which may have happened"


def _inside_own_blocks(work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    """Return the work, as part of the blocks of locks that the calling thread is in."""
    if not (blocks := enclosing_blocks()):
        return work

    async def run() -> T:
        set_enclosing_blocks(blocks)
        return await work

    return run()


class Loop:
    """An event loop in a daemon thread. After fork(), the first call of the child starts another one."""

    # For direct calls of a remote client.
    sockets: SocketPool | None = None

    def __init__(self) -> None:
        self.is_closed = False
        # Called in a child process, right after fork().
        self.after_fork: Callable[[], None] = lambda: None
        self._forget()
        self._started()
        _loops.add(self)

    def _forget(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._locks: dict[None, threading.Lock] = {}
        self._calls: dict[Future[Any], None] = {}

    @property
    def _lock(self) -> threading.Lock:
        """Ensures that no call is submitted after the loop has begun to close.

        It is made at its first use. gunicorn applies gevent after fork(), and an older lock would block all greenlets.
        """
        return self._locks.get(None) or self._locks.setdefault(None, threading.Lock())

    def _started(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            binding.refuse_unsafe_fork()
            loop = new_thread_loop()
            loop.set_default_executor(LastingPool(thread_name_prefix="asyncio"))  # it looks up the names of hosts
            thread = threading.Thread(target=loop.run_forever, name="quorate", daemon=True)
            try:
                thread.start()
            except RuntimeError as cause:
                loop.close()
                raise no_thread(cause) from cause
            self._loop, self._thread = loop, thread
        return self._loop

    @property
    def event_loop(self) -> asyncio.AbstractEventLoop:
        """The loop itself."""
        with self._lock:
            return self._started()

    @property
    def is_current(self) -> bool:
        """Whether the calling code runs on this loop."""
        return self._loop is not None and self._loop is running_loop()

    def _refuse_own_loop(self, work: Coroutine[Any, Any, Any]) -> None:
        if self.is_current:
            work.close()
            refuse_in_workflow()
            raise UsageError(
                "a synchronous call cannot be made from an `async def` that this database runs, because it would wait "
                "for itself; declare the step or method with a plain `def`, or use `await asyncio.to_thread(…)`"
            )

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call a function on the loop, unless it is closed."""
        with self._lock:
            if not self.is_closed:
                self._started().call_soon_threadsafe(function)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop and return its result. Cancel it if the caller is interrupted.

        Raises:
            UsageError: the database is closed, or the caller runs on the loop.
            Stopped: the database was closed during the call, which may have happened.
        """
        self._refuse_own_loop(work)
        return self._finish(work, has_begun=False)

    def run_direct(self, work: Coroutine[Any, Any, T]) -> T:
        """Like `run`, but begin in this thread if a socket is idle. For the rules, see `client/direct.py`."""
        sockets = self.sockets
        if sockets is None or asyncio._get_running_loop() is not None or (socket := sockets.take()) is None:
            return self.run(work)
        try:
            token = direct_call.set(socket)
            try:
                work.send(None)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                direct_call.reset(token)
            return self._finish(work, has_begun=True)
        finally:
            sockets.give_back(socket)

    def _finish(self, work: Coroutine[Any, Any, T], *, has_begun: bool) -> T:
        with self._lock:
            if self.is_closed:
                work.close()
                raise Stopped(_CLOSED_DURING_CALL) if has_begun else ClosedError("this database is closed")
            # A direct call takes no locks, and a coroutine that has begun cannot be awaited by another one.
            future = asyncio.run_coroutine_threadsafe(work if has_begun else _inside_own_blocks(work), self._started())
            self._calls[future] = None
        try:
            return future.result()
        except CancelledError:
            raise Stopped(_CLOSED_DURING_CALL) from None
        except BaseException:
            future.cancel()
            raise
        finally:
            del self._calls[future]

    def close_after(self, work: Coroutine[Any, Any, None], is_held_up: Callable[[], bool], timeout_s: float) -> None:
        """Run a last coroutine, then close. If it is held up after some time, end all other calls and return."""
        self._refuse_own_loop(work)
        last = asyncio.run_coroutine_threadsafe(work, self.event_loop)
        is_deferred = False
        try:
            is_deferred = not wait([last], timeout_s).done and is_held_up()
            if not is_deferred:
                last.result()
        finally:
            if not is_deferred:
                self.close()
        if is_deferred:
            self._refuse_calls()
            for call in list(self._calls):
                call.cancel()
            threading.Thread(target=self._close_when, args=[last], name="close quorate").start()

    def _close_when(self, last: Future[None]) -> None:
        wait([last])
        self.close()

    def _refuse_calls(self) -> None:
        with self._lock:
            self.is_closed = True
        if self.sockets is not None:
            self.sockets.close()

    def close(self) -> None:
        """End all calls in progress, then stop the loop and its thread."""
        self._refuse_calls()
        if self._loop is not None and self._thread is not None and self._thread.is_alive():
            asyncio.run_coroutine_threadsafe(self._end_calls(), self._loop).result()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()

    async def _end_calls(self) -> None:
        calls = asyncio.all_tasks() - {asyncio.current_task()}
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
        await asyncio.get_running_loop().shutdown_asyncgens()


class BorrowedLoop(Loop):
    """The event loop of the worker that runs a function in a thread. It may belong to an asynchronous program."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.is_closed = False
        self._forget()
        self._loop = loop
        self._fork_count = fork_count()

    def _started(self) -> asyncio.AbstractEventLoop:
        if self._fork_count != fork_count():
            raise UsageError("this object belongs to a worker of the parent process, and cannot be used after fork()")
        return super()._started()


_loops: weakref.WeakSet[Loop] = weakref.WeakSet()


def _leave_parent() -> None:
    for loop in list(_loops):
        if not loop.is_closed:
            abandon(dict(vars(loop)))
            loop._forget()
            if loop.sockets is not None:
                loop.sockets = SocketPool(loop.sockets.executor)
            loop.after_fork()


forks.after_fork.append(_leave_parent)


class Twin(Generic[T]):
    """The synchronous version of an object whose methods run on a `Loop`."""

    def __init__(self, loop: Loop, inner: T) -> None:
        self._loop = loop
        self._inner = inner

    def __init_subclass__(cls, **options: Any) -> None:
        """Name the derived methods after their class, as `def` does."""
        super().__init_subclass__(**options)
        for name, method in vars(cls).items():
            if type(method) is FunctionType and vars(method).pop("_is_unnamed", False):
                method.__module__, method.__qualname__ = cls.__module__, f"{cls.__qualname__}.{name}"


def like(original: Callable[..., Any], *, returns: object = None, **kinds: object) -> Callable[[F], F]:
    """Like `functools.wraps`, for a synchronous method, whose result and some of whose parameters have other types."""

    def describe(method: Any) -> Any:
        functools.update_wrapper(method, original)
        method._is_unnamed = True
        method.__doc__ = method.__doc__ and method.__doc__.replace("`async with", "`with").replace(
            "runs `async ", "runs `"
        )
        is_method = "." in original.__qualname__
        if returns or kinds or not is_method:  # a signature costs time at the import
            found = inspect.signature(original)
            first, *rest = found.parameters.values()
            rest = [one.replace(annotation=kinds.get(one.name, one.annotation)) for one in rest]
            _sign(method, [inspect.Parameter("self", first.kind), *rest], returns or found.return_annotation)
        return method

    return describe


def _sign(function: Any, parameters: list[inspect.Parameter], returns: object) -> None:
    function.__signature__ = inspect.Signature(parameters, return_annotation=returns)
    function.__annotations__ = {one.name: one.annotation for one in parameters if one.annotation is not one.empty}
    function.__annotations__["return"] = returns


def exported(function: F, original: Callable[..., Any], *, returns: object = None, **kinds: object) -> F:
    """Do as `like` does, for a function of `quorate.sync`. Pickle finds it there, for `map_reduce`."""
    functools.update_wrapper(function, original)
    function.__module__ = "quorate.sync"
    function.__name__ = function.__qualname__ = original.__name__.rstrip("_")
    found = inspect.signature(original)
    parameters = [one.replace(annotation=kinds.get(one.name, one.annotation)) for one in found.parameters.values()]
    _sign(function, parameters, returns or found.return_annotation)
    return function


def finished(result: T) -> T:
    """Return the result of the body of a transaction. Raise UsageError if its code would run after the commit."""
    if inspect.iscoroutine(result):
        result.close()
    elif not (inspect.isgenerator(result) or inspect.isasyncgen(result)):
        return result
    raise UsageError(
        f"the function returned {result!r}, which would run after the commit; nothing was written. "
        "Use a function without `async` and `yield`, and return a list instead of a generator"
    )


def blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    """Return the synchronous version of an asynchronous method, with the same arguments and documentation."""

    @like(method)
    def run(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        result: T = self._loop.run(method(self._inner, *args, **options))
        return result

    return run


def blocking_function(
    function: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]], kind: type[W]
) -> Callable[Concatenate[W, P], T]:
    """Like `blocking`, for a function of `quorate.sync` whose first argument is of this kind."""
    name = next(iter(inspect.signature(function).parameters))
    method = blocking(function)

    def run(*args: Any, **options: Any) -> T:
        return method(options.pop(name), *args, **options) if name in options else method(*args, **options)

    return exported(run, function, **{name: kind})


def immediate(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Return the version of a method that does not wait, and so runs in the caller's thread."""
    name = method.__name__  # the inner object may override it

    @like(method)
    def call(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        result: T = getattr(self._inner, name)(*args, **options)
        return result

    return call


def direct(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]:
    """Like `blocking`, for a method that may begin in the caller's thread; see `Loop.run_direct`."""

    @like(method)
    def run(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        result: T = self._loop.run_direct(method(self._inner, *args, **options))
        return result

    return run


def reading_first(
    method: Callable[Concatenate[Any, P], T], name: str, read: Callable[[Any], object]
) -> Callable[Concatenate[Any, P], T]:
    """Return a method that reads its first argument in the caller's thread. An iterable may block, or run a query."""

    @like(method, payloads=Iterable[object])
    def run(self: Any, /, *args: Any, **options: Any) -> T:
        if name in options:
            options[name] = read(options[name])
        args = (*map(read, args[:1]), *args[1:])
        return method(self, *args, **options)

    return run


def wrapped(
    method: Callable[Concatenate[Any, P], Any], kind: Callable[[Loop, Any], T], returns: str = ""
) -> Callable[Concatenate[Any, P], T]:
    """Return a method whose result is the synchronous version of what an ordinary method returns."""

    @like(method, returns=returns or kind)
    def wrap(self: Any, /, *args: P.args, **options: P.kwargs) -> T:
        return kind(self._loop, method(self._inner, *args, **options))

    return wrap


def iterated(method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> Callable[Concatenate[Any, P], Iterator[T]]:
    """Return the synchronous version of a method that yields items."""

    @like(method, returns=GenericAlias(Iterator, get_args(method.__annotations__["return"])[:1]))
    def iterate(self: Any, /, *args: P.args, **options: P.kwargs) -> Iterator[T]:
        source: Any = method(self._inner, *args, **options)
        forks = fork_count()
        try:
            while True:
                if forks != fork_count():
                    raise UsageError("this iteration began before fork(); begin another one in the child")
                try:
                    item = self._loop.run(anext(source))
                except StopAsyncIteration:
                    return
                yield item
        finally:
            if forks != fork_count():
                abandon(source)
            elif not self._loop.is_closed and not self._loop.is_current:  # there, asyncio closes it
                self._loop.run(source.aclose())

    return iterate
