"""The data of one trial in a cluster that is already running: created before the load, removed afterwards.

A trial needs new keys, because existing data is not part of its history. It uses its own table, bucket or parent node
if the server supports that; otherwise all its keys have a unique prefix.
"""

from abc import ABC, abstractmethod
from typing import Any, ClassVar

from quorate.base.env import Address
from quorate.kernel import errors
from quorate.lab.systems.urls import ClusterURL


class Sandbox(ABC):
    """The data of one trial, under a unique name. Each kind of server has a subclass, beside its client.

    `prepare` and `remove` receive a client of the first address, and raise an OperationError on failure.
    """

    # If set, all keys have a prefix: the name and this character.
    separator: ClassVar[str] = ""
    # Parts of a URL that this kind of server does not support: users, paths.
    unsupported: ClassVar[tuple[str, ...]] = ()

    def __init__(self, url: ClusterURL, name: str) -> None:
        given = {"users": url.user, "paths": url.path}
        if any(given[part] for part in self.unsupported):
            raise errors.UsageError(f"{url}: {' and '.join(self.unsupported)} are not supported for {url.family}")
        self.url = url
        self.name = name
        self.prefix = name + self.separator if self.separator else ""

    @abstractmethod
    def client(self, address: Address, *, timeout_s: float) -> Any:
        """Return a client of one server."""

    async def prepare(self, client: Any) -> None:  # noqa: B027  a prefix needs no preparation
        """Create the table, bucket or node, if any."""

    @abstractmethod
    async def remove(self, client: Any, keys: list[str]) -> None:
        """Remove the data of the trial; `keys` are all keys that may have been written, with their prefix."""
