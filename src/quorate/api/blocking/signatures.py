"""`blocking` and `iterated` for methods with a `kind`, whose overloads they keep; see `client/signatures.py`."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, ParamSpec, Protocol, TypeVar, cast, overload

from quorate.api.blocking.bridge import blocking, iterated, reading_first
from quorate.client import Item, Key, Siblings, Term, Versioned, signatures

P = ParamSpec("P")
T = TypeVar("T")


class SyncGet(Protocol[P]):
    """The type of `get`."""

    @overload
    def __call__(self, key: Key, kind: None = ..., *_: P.args, **__: P.kwargs) -> bytes | None: ...
    @overload
    def __call__(self, key: Key, kind: type[T] = ..., *_: P.args, **__: P.kwargs) -> T | None: ...
    @overload
    def __call__(self, key: Key, kind: object = ..., *_: P.args, **__: P.kwargs) -> Any: ...


class SyncGetMany(Protocol[P]):
    """The type of `get_many`."""

    @overload
    def __call__(self, keys: Iterable[Key], kind: None = ..., *_: P.args, **__: P.kwargs) -> list[bytes | None]: ...
    @overload
    def __call__(self, keys: Iterable[Key], kind: type[T] = ..., *_: P.args, **__: P.kwargs) -> list[T | None]: ...
    @overload
    def __call__(self, keys: Iterable[Key], kind: object = ..., *_: P.args, **__: P.kwargs) -> list[Any | None]: ...


class SyncGetVersioned(Protocol[P]):
    """The type of `get_versioned`."""

    @overload
    def __call__(self, key: Key, kind: None = ..., *_: P.args, **__: P.kwargs) -> Versioned[bytes]: ...
    @overload
    def __call__(self, key: Key, kind: type[T] = ..., *_: P.args, **__: P.kwargs) -> Versioned[T]: ...
    @overload
    def __call__(self, key: Key, kind: object = ..., *_: P.args, **__: P.kwargs) -> Versioned[Any]: ...


class SyncGetSiblings(Protocol[P]):
    """The type of `siblings`."""

    @overload
    def __call__(self, key: Key, kind: None = ..., *_: P.args, **__: P.kwargs) -> Siblings[bytes]: ...
    @overload
    def __call__(self, key: Key, kind: type[T] = ..., *_: P.args, **__: P.kwargs) -> Siblings[T]: ...
    @overload
    def __call__(self, key: Key, kind: object = ..., *_: P.args, **__: P.kwargs) -> Siblings[Any]: ...


class SyncScanItems(Protocol[P]):
    """The type of `Database.scan` and `follow`."""

    @overload
    def __call__(self, prefix: Key = ..., kind: None = ..., *_: P.args, **__: P.kwargs) -> Iterator[Item[bytes]]: ...
    @overload
    def __call__(self, prefix: Key = ..., kind: type[T] = ..., *_: P.args, **__: P.kwargs) -> Iterator[Item[T]]: ...
    @overload
    def __call__(self, prefix: Key = ..., kind: object = ..., *_: P.args, **__: P.kwargs) -> Iterator[Item[Any]]: ...


class SyncScanPairs(Protocol[P]):
    """The type of `scan` in transactions and ranges."""

    @overload
    def __call__(
        self, prefix: Key = ..., kind: None = ..., *_: P.args, **__: P.kwargs
    ) -> Iterator[tuple[bytes, bytes]]: ...
    @overload
    def __call__(
        self, prefix: Key = ..., kind: type[T] = ..., *_: P.args, **__: P.kwargs
    ) -> Iterator[tuple[bytes, T]]: ...
    @overload
    def __call__(
        self, prefix: Key = ..., kind: object = ..., *_: P.args, **__: P.kwargs
    ) -> Iterator[tuple[bytes, Any]]: ...


class SyncFind(Protocol[P]):
    """The type of `find`."""

    @overload
    def __call__(
        self, index: str, value: Term = ..., kind: None = ..., *_: P.args, **__: P.kwargs
    ) -> list[tuple[bytes, bytes]]: ...
    @overload
    def __call__(
        self, index: str, value: Term = ..., kind: type[T] = ..., *_: P.args, **__: P.kwargs
    ) -> list[tuple[bytes, T]]: ...
    @overload
    def __call__(
        self, index: str, value: Term = ..., kind: object = ..., *_: P.args, **__: P.kwargs
    ) -> list[tuple[bytes, Any]]: ...


def get(method: signatures.Get[P], wrap: Callable[[Any], Any] = blocking) -> SyncGet[P]:
    """Return the synchronous version of a method."""
    return cast("SyncGet[P]", wrap(method))


def get_many(method: signatures.GetMany[P], wrap: Callable[[Any], Any] = blocking) -> SyncGetMany[P]:
    """Return the synchronous version of a method."""
    return cast("SyncGetMany[P]", reading_first(wrap(method), "keys", _listed))


def _listed(keys: Iterable[Key]) -> Iterable[Key]:
    return keys if isinstance(keys, str | bytes | list) else list(keys)  # the method refuses a single key


def get_versioned(method: signatures.GetVersioned[P], wrap: Callable[[Any], Any] = blocking) -> SyncGetVersioned[P]:
    """Return the synchronous version of a method."""
    return cast("SyncGetVersioned[P]", wrap(method))


def siblings(method: signatures.GetSiblings[P]) -> SyncGetSiblings[P]:
    """Return the synchronous version of a method."""
    return cast("SyncGetSiblings[P]", blocking(cast("Any", method)))


def scan_items(method: signatures.ScanItems[P]) -> SyncScanItems[P]:
    """Return the synchronous version of a method."""
    return cast("SyncScanItems[P]", iterated(cast("Any", method)))


def scan_pairs(method: signatures.ScanPairs[P]) -> SyncScanPairs[P]:
    """Return the synchronous version of a method."""
    return cast("SyncScanPairs[P]", iterated(cast("Any", method)))


def find(method: signatures.Find[P]) -> SyncFind[P]:
    """Return the synchronous version of a method."""
    return cast("SyncFind[P]", blocking(cast("Any", method)))
