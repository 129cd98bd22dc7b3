"""The commands of the etcd port. Their implementation (`node/store/etcd`) is imported when the first one arrives."""

from functools import cache

from quorate.base.common.reply import CommandError, Reply
from quorate.node.store.command import Handler, command
from quorate.node.store.state.space import Space


@cache
def _handler() -> Handler:
    from quorate.node.store.etcd import execute

    return execute


@command("QUORATE.ETCD method request credentials: internal to the etcd port", 4, "write noscript", since=2)
@command("QUORATE.ETCDREAD method request credentials: internal to the etcd port", 4, "readonly noscript", since=2)
def _etcd(space: Space, args: list[bytes]) -> Reply:
    if space.db != space.store.limits.system_database:
        raise CommandError("ERR", "this command is internal; use the etcd port (listen.etcd)")
    return _handler()(space, args)
