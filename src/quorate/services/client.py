"""The object that `quorate.open`, `join` and `connect` return."""

from quorate.client import Database


class Client(Database):
    """The keys and values of a cluster, and the services that are built on them."""
