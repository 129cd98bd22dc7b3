"""`open`, `join` and `connect`, for asyncio programs."""

import asyncio
import contextlib
import functools
import logging
import os
import re
import shutil
import tempfile
import weakref
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar, cast

from quorate.api.lease_keeper import LeaseKeeper, renew_remotely
from quorate.api.process_client import ProcessClient
from quorate.base.common.exposure import is_beyond_loopback
from quorate.base.common.urls import SCHEME, split_url
from quorate.base.env import Address, Env, parse_address
from quorate.base.runtime import real_env
from quorate.base.system.shutdown import closers
from quorate.client import LocalExecutor, Lock, RemoteExecutor
from quorate.kernel import NodeId, TimeSpan, parse_span, seconds
from quorate.kernel.errors import ConfigError, Unreachable, UsageError
from quorate.kernel.processes import hooks
from quorate.services import Client

if TYPE_CHECKING:  # `connect` does not load a server
    from quorate.node.server import Node, Server

M = TypeVar("M", bound="Member")


class Member(ProcessClient):
    """A database whose node is part of this process."""

    def __init__(self, server: "Server") -> None:
        executor = LocalExecutor(server.node, server.node.env, server.node.tracer, is_bound=True)
        super().__init__(executor, LeaseKeeper(self._extend_leases), server.stop)
        self.server = server
        server.node.context.relies_on_lease = self._keeper.holds
        server.node.failed.add_done_callback(lambda _failed: server.node.withdraw())

    def _extend_leases(self, locks: list[Lock]) -> None:
        """Extend leases if this node is the only one. Otherwise another leader may end them while it is blocked."""
        configurations = [replica.configuration for replica in list(self.node.replicas.values())]
        if all(one.voters == (self.node.env.node,) and not one.outgoing for one in configurations):
            self._keeper.extend_locally(locks)

    @property
    def node(self) -> "Node":
        """The node itself: role, members, counters."""
        return self.server.node

    async def wait_until_ready(self, timeout: TimeSpan = 10.0) -> None:
        """Wait until a leader is known. Raise Unreachable after `timeout`."""
        deadline = asyncio.get_running_loop().time() + parse_span(timeout, "timeout")
        while self.node.info().leader is None:
            if asyncio.get_running_loop().time() > deadline:
                raise Unreachable("no leader was elected in time; is a majority of the members up?")
            await asyncio.sleep(0.01)


@contextlib.asynccontextmanager
async def open_(
    directory: str | Path, *, keyspaces: Mapping[str, Any] | None = None, allow_hidden_keys: Sequence[str] = ()
) -> AsyncIterator[Member]:
    """Open an embedded store: a cluster of one node inside this process, without a server.

    Args:
        directory: Data directory; ":memory:" for a temporary one that is removed at the end.
        keyspaces: Name → contents of the table [keyspaces.NAME] in a configuration.
        allow_hidden_keys: Names of keyspaces that may be declared, changed or removed although that hides keys.
    """
    if url := hooks.redirect(str(directory)):
        async with connect(url) as client:
            yield cast("Member", client)
        return
    async with open_member(Member, directory, keyspaces=keyspaces, allow_hidden_keys=allow_hidden_keys) as member:
        yield member


@contextlib.asynccontextmanager
async def open_member(
    kind: type[M],
    directory: str | Path,
    *,
    keyspaces: Mapping[str, Any] | None = None,
    allow_hidden_keys: Sequence[str] = (),
    password: str = "",
) -> AsyncIterator[M]:
    """Open an embedded store as `Member` or a subclass. With a password, it serves clients on a free loopback port."""
    from quorate.node.process.migration import finalize_alone, with_first_meaning
    from quorate.node.process.running import serve_real
    from quorate.node.server import Config, Listen, check_keyspaces, to_keyspaces

    if not str(directory):
        raise UsageError('a directory is needed, or ":memory:"')
    _refuse_cluster(str(directory))
    with contextlib.ExitStack() as stack:
        if str(directory) == ":memory:":
            directory = tempfile.mkdtemp(prefix="quorate-")
            remove = stack.callback(functools.partial(_remove_directory, directory, os.getpid()))
            weakref.finalize(stack, remove).atexit = False
            at_exit = functools.partial(_remove_at_exit, directory, os.getpid())
            closers.append(at_exit)
            stack.callback(closers.remove, at_exit)
        config = Config(
            node=1,
            data=str(directory),
            peers={1: "127.0.0.1:1"},
            cluster="embedded",
            listen=Listen(peer="", redis="127.0.0.1:0" if password else "", http=""),
            password=password,
            keyspaces=to_keyspaces(keyspaces or {}),
            allow_hidden_keys=_names(allow_hidden_keys),
        )
        check_keyspaces(with_first_meaning(config), name="open")
        async with kind(await serve_real(config)) as member:
            await member.wait_until_ready()
            await finalize_alone(member.node)
            yield member


def _refuse_cluster(directory: str) -> None:
    """Raise UsageError if a new, empty store would be created where the caller means a cluster."""
    if Path(directory, "identity.json").exists():
        return
    if re.match(r"(quorate|rediss?):/", directory):  # a Path has only one of the slashes
        raise UsageError(f'an embedded store needs a directory, got a URL; for a cluster, use connect("{SCHEME}…")')
    if Path(directory, "node-1", "identity.json").exists():
        raise UsageError(
            f"{directory} holds the nodes of a cluster, not an embedded store; "
            f"run `quorate up --dir {directory}`, and use connect() with the URL that it prints"
        )


def _remove_at_exit(directory: str, process_id: int) -> None:
    logging.getLogger("quorate.node").disabled = True  # the node still runs, and would report its files as lost
    _remove_directory(directory, process_id)


def _remove_directory(directory: str, process_id: int) -> None:
    if os.getpid() == process_id:  # not when a child exits
        shutil.rmtree(directory, ignore_errors=True)


@contextlib.asynccontextmanager
async def join(
    directory: str | Path,
    *,
    name: str,
    node: int,
    peers: Mapping[int, str],
    redis: str = "",
    http: str = "",
    admin_password: str = "",
    is_new: bool = False,
    ready_timeout: TimeSpan = 10.0,
    keyspaces: Mapping[str, Any] | None = None,
    allow_hidden_keys: Sequence[str] = (),
    trusted_network: bool = False,
) -> AsyncIterator[Member]:
    """Make the calling process a member of a cluster.

    Args:
        directory: Data directory of this member.
        name: Name of the cluster. Members of different clusters refuse each other.
        node: Id of this member.
        peers: Id → host:port of every member, including this one, which listens there.
        redis: host:port for Redis clients; "" for none.
        http: host:port for health and metrics; "" for none.
        admin_password: Password of the user `admin` on the Redis port; "" disables administration.
        is_new: True if the cluster is already running and adds this member.
        ready_timeout: Time to wait for a leader before the block begins. 0 serves leaderless keyspaces at once.
        keyspaces: Name → contents of the table [keyspaces.NAME] in a configuration; the same for all members.
        allow_hidden_keys: Names of keyspaces that may be declared, changed or removed although that hides keys.
        trusted_network: Allow addresses beyond loopback, although such a member has neither TLS nor a password.
    """
    from quorate.node.process.migration import with_first_meaning
    from quorate.node.process.running import serve_real
    from quorate.node.server import Config, Listen, check_keyspaces, to_keyspaces

    ready_timeout = parse_span(ready_timeout, "ready_timeout")
    if node not in peers:
        raise ConfigError(f"peers: node {node} itself must be listed")
    if not trusted_network and (address := next(filter(is_beyond_loopback, (peers[node], redis, http)), "")):
        raise ConfigError(
            f"join: other machines can reach {address}, and this member has neither TLS nor a password. Use "
            "`quorate serve`, or pass trusted_network=True if you trust all of them"
        )
    config = Config(
        node=node,
        data=str(directory),
        cluster=name,
        peers=dict(peers),
        admin_password=admin_password,
        join=is_new,
        listen=Listen(peer=peers[node], redis=redis, http=http),
        keyspaces=to_keyspaces(keyspaces or {}),
        allow_hidden_keys=_names(allow_hidden_keys),
    )
    check_keyspaces(with_first_meaning(config), name="join")
    async with Member(await serve_real(config)) as member:
        if ready_timeout > 0:
            await member.wait_until_ready(ready_timeout)
        yield member


@contextlib.asynccontextmanager
async def connect(
    url: str,
    *,
    user: str = "default",
    password: str = "",
    timeout: TimeSpan = 10.0,
    certificate: str = "",
    key: str = "",
    authority: str = "",
) -> AsyncIterator[Client]:
    """Connect to a cluster.

    Args:
        url: "quorate://host:port,host:port": Redis addresses of some nodes; the client gets the others from them.
            "user:password@" may precede them, percent-encoded.
        user: The user that logs in; see docs/operations/security.md.
        password: Password of this user, if the cluster has one.
        timeout: Time after which an operation fails. The error says whether it may have happened.
        certificate: PEM file with this client's certificate, if the nodes need one.
        key: PEM file with the certificate's key.
        authority: PEM file of the authority that signed the nodes' certificates; turns TLS on.
    """
    if simulated := hooks.redirect(url):
        url, user, password, certificate, key, authority = simulated, "default", "", "", "", ""
    (addresses, login), timeout = parse_url(url), parse_span(timeout, "timeout")
    for word, given, default in (("user", user, "default"), ("password", password, "")):
        if given != default and login.get(word, given) != given:
            raise UsageError(f"the URL has another {word} than the argument `{word}`; give only one")
    user, password = login.get("user", user), login.get("password", password)
    if timeout <= 0:
        raise UsageError(f"timeout must be positive, got {timeout}")
    if (certificate or key) and not all((certificate, key, authority)):
        raise UsageError("certificate, key and authority are needed together")
    tls = None
    if authority:
        from quorate.base.runtime import following_context  # it loads four files that other clients do not need

        tls = following_context(certificate, key, authority)
    executor = RemoteExecutor(client_env(), addresses, user=user, password=password, timeout=seconds(timeout), tls=tls)
    keeper = LeaseKeeper(functools.partial(renew_remotely, executor, client_env))
    async with ProcessClient(executor, keeper) as database:
        yield database


def parse_url(url: str) -> tuple[list[Address], dict[str, str]]:
    """Return the addresses in the URL of a cluster, and its `user` and `password` if it has them.

    Raises:
        UsageError: The URL is invalid. The message omits the login.
    """
    if not isinstance(url, str):
        raise UsageError(f"the URL must be a string that begins with {SCHEME}, got {type(url).__name__}")
    parts = split_url(url, has_name=False)
    shown = f"…@{parts.addresses}" if "@" in url else url
    if not url.startswith(SCHEME):
        raise UsageError(f"the URL must begin with {SCHEME}, got {shown!r}")
    addresses = [parse_address(part.strip(), "url") for part in parts.addresses.strip("/").split(",") if part]
    if not addresses:
        raise UsageError(f"the URL must contain host:port, got {shown!r}")
    return addresses, parts.credentials


def _names(names: Sequence[str]) -> tuple[str, ...]:
    if not isinstance(names, list | tuple) or not all(isinstance(name, str) for name in names):
        raise ConfigError(f"allow_hidden_keys must be a list of names of keyspaces, got {names!r}")
    return tuple(names)


def client_env() -> Env:
    """Return an environment for a client: clock, streams and random numbers, and a disk that is never used."""
    return real_env(NodeId(0), Path(tempfile.gettempdir()))
