"""The static types of methods with a `kind`: they return bytes without it, its instances for a class, and else Any.

The decorators change nothing at run time. They spare each method three overloads; `P` stands for its other arguments.
"""

from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from typing import Any, Concatenate, ParamSpec, Protocol, TypeAlias, TypeVar, cast, overload

from quorate.base.common.range_indexes import Term
from quorate.client.items import Item, Siblings, Versioned
from quorate.client.values import Key

P = ParamSpec("P")
T = TypeVar("T")
Call: TypeAlias = Coroutine[Any, Any, T]


class Get(Protocol[P]):
    """The type of `get`."""

    @overload
    def __call__(self, key: Key, kind: None = ..., *_: P.args, **__: P.kwargs) -> Call[bytes | None]: ...
    @overload
    def __call__(self, key: Key, kind: type[T] = ..., *_: P.args, **__: P.kwargs) -> Call[T | None]: ...
    @overload
    def __call__(self, key: Key, kind: object = ..., *_: P.args, **__: P.kwargs) -> Call[Any]: ...


class GetMany(Protocol[P]):
    """The type of `get_many`."""

    @overload
    def __call__(
        self, keys: Iterable[Key], kind: None = ..., *_: P.args, **__: P.kwargs
    ) -> Call[list[bytes | None]]: ...
    @overload
    def __call__(
        self, keys: Iterable[Key], kind: type[T] = ..., *_: P.args, **__: P.kwargs
    ) -> Call[list[T | None]]: ...
    @overload
    def __call__(
        self, keys: Iterable[Key], kind: object = ..., *_: P.args, **__: P.kwargs
    ) -> Call[list[Any | None]]: ...


class GetVersioned(Protocol[P]):
    """The type of `get_versioned`."""

    @overload
    def __call__(self, key: Key, kind: None = ..., *_: P.args, **__: P.kwargs) -> Call[Versioned[bytes]]: ...
    @overload
    def __call__(self, key: Key, kind: type[T] = ..., *_: P.args, **__: P.kwargs) -> Call[Versioned[T]]: ...
    @overload
    def __call__(self, key: Key, kind: object = ..., *_: P.args, **__: P.kwargs) -> Call[Versioned[Any]]: ...


class GetSiblings(Protocol[P]):
    """The type of `siblings`."""

    @overload
    def __call__(self, key: Key, kind: None = ..., *_: P.args, **__: P.kwargs) -> Call[Siblings[bytes]]: ...
    @overload
    def __call__(self, key: Key, kind: type[T] = ..., *_: P.args, **__: P.kwargs) -> Call[Siblings[T]]: ...
    @overload
    def __call__(self, key: Key, kind: object = ..., *_: P.args, **__: P.kwargs) -> Call[Siblings[Any]]: ...


class ScanItems(Protocol[P]):
    """The type of `Database.scan` and `follow`."""

    @overload
    def __call__(
        self, prefix: Key = ..., kind: None = ..., *_: P.args, **__: P.kwargs
    ) -> AsyncIterator[Item[bytes]]: ...
    @overload
    def __call__(
        self, prefix: Key = ..., kind: type[T] = ..., *_: P.args, **__: P.kwargs
    ) -> AsyncIterator[Item[T]]: ...
    @overload
    def __call__(
        self, prefix: Key = ..., kind: object = ..., *_: P.args, **__: P.kwargs
    ) -> AsyncIterator[Item[Any]]: ...


class ScanPairs(Protocol[P]):
    """The type of `scan` in transactions and ranges."""

    @overload
    def __call__(
        self, prefix: Key = ..., kind: None = ..., *_: P.args, **__: P.kwargs
    ) -> AsyncIterator[tuple[bytes, bytes]]: ...
    @overload
    def __call__(
        self, prefix: Key = ..., kind: type[T] = ..., *_: P.args, **__: P.kwargs
    ) -> AsyncIterator[tuple[bytes, T]]: ...
    @overload
    def __call__(
        self, prefix: Key = ..., kind: object = ..., *_: P.args, **__: P.kwargs
    ) -> AsyncIterator[tuple[bytes, Any]]: ...


class Find(Protocol[P]):
    """The type of `find`."""

    @overload
    def __call__(
        self, index: str, value: Term = ..., kind: None = ..., *_: P.args, **__: P.kwargs
    ) -> Call[list[tuple[bytes, bytes]]]: ...
    @overload
    def __call__(
        self, index: str, value: Term = ..., kind: type[T] = ..., *_: P.args, **__: P.kwargs
    ) -> Call[list[tuple[bytes, T]]]: ...
    @overload
    def __call__(
        self, index: str, value: Term = ..., kind: object = ..., *_: P.args, **__: P.kwargs
    ) -> Call[list[tuple[bytes, Any]]]: ...


def get(method: Callable[Concatenate[Any, Any, Any, P], object]) -> Get[P]:
    """Give a method the type `Get`."""
    return cast("Get[P]", method)


def get_many(method: Callable[Concatenate[Any, Any, Any, P], object]) -> GetMany[P]:
    """Give a method the type `GetMany`."""
    return cast("GetMany[P]", method)


def get_versioned(method: Callable[Concatenate[Any, Any, Any, P], object]) -> GetVersioned[P]:
    """Give a method the type `GetVersioned`."""
    return cast("GetVersioned[P]", method)


def siblings(method: Callable[Concatenate[Any, Any, Any, P], object]) -> GetSiblings[P]:
    """Give a method the type `GetSiblings`."""
    return cast("GetSiblings[P]", method)


def scan_items(method: Callable[Concatenate[Any, Any, Any, P], object]) -> ScanItems[P]:
    """Give a method the type `ScanItems`."""
    return cast("ScanItems[P]", method)


def scan_pairs(method: Callable[Concatenate[Any, Any, Any, P], object]) -> ScanPairs[P]:
    """Give a method the type `ScanPairs`."""
    return cast("ScanPairs[P]", method)


def find(method: Callable[Concatenate[Any, Any, Any, Any, P], object]) -> Find[P]:
    """Give a method the type `Find`."""
    return cast("Find[P]", method)
