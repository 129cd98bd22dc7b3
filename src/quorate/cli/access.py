"""Options for the address of a cluster and the login, shared by all commands that connect to one."""

import asyncio
import contextlib
import functools
import inspect
import json
import os
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple, TypeVar, cast

import typer

from quorate.cli.output import echo
from quorate.kernel import decode_text
from quorate.kernel.errors import Denied, QuorateError, UsageError

if TYPE_CHECKING:
    from quorate.api import SyncDatabase
    from quorate.client import RemoteExecutor
    from quorate.services import Client

T = TypeVar("T")
Command = Callable[..., None]

ADMIN_TIMEOUT_S: Final = 90.0
"""A node that is added needs time to catch up."""
KNOCK_TIMEOUT_S: Final = 5.0
"""Unreachable nodes are reported after this time, before a command with a longer timeout starts."""
ADMIN_PASSWORD_DEFAULT: Final = "@data/admin-password"
"""Where `quorate up` writes it, unless --dir gives another directory."""
_USUAL_DIRECTORY: Final = Path("cluster")

_COMMON: Final = {
    name: (Annotated[str, typer.Option(f"--{name}", help=text, envvar=f"QUORATE_{name.upper()}")], default)
    for name, default, text in (
        ("at", "127.0.0.1:6380", "Redis address of any node, host:port; separate several with commas."),
        ("certificate", "", "PEM file with the client certificate, if the nodes need one."),
        ("key", "", "PEM file with the certificate's key."),
        ("authority", "", "PEM file of the authority that signed the nodes' certificates; turns TLS on."),
    )
}
_USER = Annotated[str, typer.Option("--user", help="The user that logs in.", envvar="QUORATE_USER")]
_PASSWORD = Annotated[
    str, typer.Option("--password", help="The user's password, if it has one.", envvar="QUORATE_PASSWORD")
]
_ADMIN_USER = Annotated[str, typer.Option("--admin-user", help="The administrator.", envvar="QUORATE_ADMIN_USER")]
_ADMIN_PASSWORD = Annotated[
    str,
    typer.Option(
        "--admin-password",
        help="The administrator's password, or @FILE that holds it.",
        envvar="QUORATE_ADMIN_PASSWORD",
    ),
]
_ADMIN_LOGIN: Final = {
    "admin_user": (_ADMIN_USER, "admin"),
    "admin_password": (_ADMIN_PASSWORD, ADMIN_PASSWORD_DEFAULT),
}


class Access(NamedTuple):
    """The addresses of a cluster, and the login for `quorate.connect`."""

    at: str
    login: dict[str, Any]

    def connect(self, **options: Any) -> "contextlib.AbstractAsyncContextManager[Client]":
        """Return the block of a client."""
        from quorate.api import connect

        return connect(f"quorate://{self.at}", **options, **self.login)

    def connect_sync(self) -> "SyncDatabase":
        """Return a synchronous client."""
        from quorate.api import connect_sync

        return connect_sync(f"quorate://{self.at}", **self.login)

    def run(self, work: "Callable[[Client], Awaitable[T]]", **options: Any) -> T:
        """Connect, and return the result of some work with the client."""
        from quorate.base.env import look_up_any

        async def go() -> T:
            async with self.connect(**options) as db:
                # Some commands give a node only two seconds, and a slow name server must not use them up.
                remote = cast("RemoteExecutor", db.executor)
                await look_up_any(remote.env.streams, remote.addresses)
                return await work(db)

        return asyncio.run(go())

    def ask(self, *args: bytes, timeout: float = ADMIN_TIMEOUT_S) -> Any:
        """Send one command; the client finds the leader if only the leader can answer."""
        if timeout > KNOCK_TIMEOUT_S:
            status = json.loads(self.ask(b"STATUS", timeout=KNOCK_TIMEOUT_S))
            if why := status.get("why_no_leader"):
                echo(f"node {status['node']} knows no leader: {why}; this may wait for up to {timeout:g} s", err=True)
        return self.run(lambda db: db.executor.admin(list(args)), timeout=timeout)


def for_clients(command: Command) -> Command:
    """Add the options of `Access` to a command that any client may run; it gets them as its argument `access`."""

    @functools.wraps(command)
    def run(access: Access, **values: Any) -> None:
        # A URL may name another cluster, which must not get the administrator's password.
        has_url = any(isinstance(one, str) and one.startswith("quorate") and "://" in one for one in values.values())
        # A group only hands its options to its subcommand, which chooses a login itself.
        is_group = "context" in values and values["context"].invoked_subcommand is not None
        if not (has_url or is_group):
            access = _or_administrator(access)
        command(access=access, **values)

    return for_servers(run)


def for_servers(command: Command) -> Command:
    """Do the same for a command that serves others, and so never takes the administrator's login by itself."""
    return _with_options(command, {**_COMMON, "user": (_USER, "default"), "password": (_PASSWORD, "")})


def for_admin(command: Command) -> Command:
    """Do the same for a command that only administrators may run."""
    return _with_options(command, {**_COMMON, **_ADMIN_LOGIN})


def for_new_database(command: Command) -> Command:
    """Do the same for a command that follows `quorate deploy cluster`, and can only add a database.

    If no option or variable names a cluster, and there is none of `quorate up`, it takes the one in `./cluster`.
    """
    with_options = for_admin(command)

    @functools.wraps(with_options)
    def run(**values: Any) -> None:
        is_named = (values["at"], values["admin_password"]) != (_COMMON["at"][1], ADMIN_PASSWORD_DEFAULT)
        if not is_named and not Path(ADMIN_PASSWORD_DEFAULT[1:]).exists() and (_USUAL_DIRECTORY / "env").exists():
            echo(f"note: using the cluster in ./{_USUAL_DIRECTORY}", err=True)
            values |= options_of_directory(_USUAL_DIRECTORY)
        with_options(**values)

    return run


def options_of_directory(directory: Path) -> dict[str, str]:
    """Return the options that the file `env` of `quorate init` gives an administrator."""
    from quorate.node.process.provisioning import newest_config

    return {
        "at": ",".join(newest_config(directory)["redis"].values()),
        "authority": str(directory / "ca.pem"),
        "admin_password": f"@{directory / 'admin-password'}",
    }


def access_of_directory(directory: Path) -> Access:
    """Return the administrator's access to the cluster of a directory of `quorate init`."""
    options = options_of_directory(directory)
    access = Access(options["at"], {"user": "admin", "authority": options["authority"]})
    return _with_admin_password(access, options["admin_password"])


def _with_options(command: Command, options: dict[str, tuple[Any, str]]) -> Command:
    signature = inspect.signature(command)

    @functools.wraps(command)
    def run(**values: Any) -> None:
        login = {name: values.pop(name) for name in options}
        at = login.pop("at")
        if (admin_password := login.pop("admin_password", None)) is None:
            access = Access(at, login)
        else:
            login["user"] = login.pop("admin_user")
            access = _with_admin_password(Access(at, login), admin_password)
        command(access=access, **values)

    own = [parameter for parameter in signature.parameters.values() if parameter.name != "access"]
    added = [
        inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=option)
        for name, (option, default) in options.items()
    ]
    run.__signature__ = signature.replace(parameters=[*own, *added])  # type: ignore[attr-defined]  # typer reads it
    return run


def _or_administrator(access: Access) -> Access:
    """Return the administrator's login if both come from the file `env`, and the cluster refuses the user `default`.

    That file cannot name the administrator in QUORATE_USER, because applications read the variable too.
    """
    admin_password = os.environ.get("QUORATE_ADMIN_PASSWORD")
    is_implied = access.login["user"] == "default" and access.login["password"] == os.environ.get("QUORATE_PASSWORD")
    if not (admin_password and is_implied and _is_refused(access)):
        return access
    user = os.environ.get("QUORATE_ADMIN_USER", "admin")
    echo(f"note: the user default cannot log in, so this runs as {user}; --user chooses another one", err=True)
    return _with_admin_password(access._replace(login=access.login | {"user": user}), admin_password)


def _with_admin_password(access: Access, text: str) -> Access:
    """Add a password given directly or as @FILE. Errors never show the text, because it may be the password."""
    if not text.startswith("@"):
        return _with_password(access, text)
    try:
        data = Path(text[1:]).read_bytes()
    except OSError as cause:
        raise UsageError(
            f"the admin password file cannot be read ({cause.strerror}): "
            "give --admin-password @FILE, or set QUORATE_ADMIN_PASSWORD"
        ) from cause
    return _with_password(access, decode_text(data, text[1:]).strip())


def _with_password(access: Access, password: str) -> Access:
    return access._replace(login=access.login | {"password": password})


def _is_refused(access: Access) -> bool:
    try:
        access.ask(b"STATUS", timeout=KNOCK_TIMEOUT_S)
    except QuorateError as cause:  # the command itself reports other errors
        return is_wrong_login(cause)
    return False


def by_name(addresses: list[str], dns_name: str) -> list[str]:
    """Return what applications should list for one port of all nodes: the cluster's name, if that can stand for it."""
    ports = {text.rpartition(":")[2] for text in addresses}
    return [f"{dns_name}:{ports.pop()}"] if dns_name and len(ports) == 1 else addresses


def is_wrong_login(cause: QuorateError) -> bool:
    """Return whether a node has refused the password. While that is being changed, other nodes may accept it."""
    return "invalid username-password pair" in str(cause)


@contextlib.contextmanager
def listing(kind: str, name: str | None) -> Iterator[None]:
    """Tell a user who may not list all queues or workflows to name one."""
    try:
        yield
    except Denied as error:
        if name:
            raise
        raise UsageError(f"this user may not list every {kind}; give the name of one ({error})") from error
