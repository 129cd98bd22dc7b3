"""`quorate security users` and `quorate security trail`."""

import secrets
import sys
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from quorate.cli.access import KNOCK_TIMEOUT_S, Access, for_admin
from quorate.cli.output import echo
from quorate.kernel.errors import Denied, QuorateError, Refused, UsageError

app = typer.Typer(no_args_is_help=True, help="List and change users and their permissions.")
trail = typer.Typer(no_args_is_help=True, help="Check the trail of security events of a node.")


def _read_password() -> bytes:
    from quorate.base.runtime import input_lines

    if sys.stdin.isatty():
        text: str = typer.prompt("New password", hide_input=True, confirmation_prompt=True)
    else:
        text = next(input_lines(), "")
    if not (text := text.rstrip("\r\n")):
        raise UsageError("the password is empty; type it, or send it to standard input")
    return text.encode()


def require_no_override(access: Access, subcommand: bytes, name: str) -> None:
    """Raise Refused if the file of a node defines a user. It refuses even a command that would change nothing."""
    from quorate.node.doors.access import DEFINED_IN_FILE

    overrides = []
    for address in access.at.split(","):
        try:
            access._replace(at=address).ask(b"ACL", subcommand, name.encode(), timeout=KNOCK_TIMEOUT_S)
        except QuorateError as cause:
            if DEFINED_IN_FILE in str(cause):
                overrides.append(f"{address} has the user {name} in its own file")
    if overrides:
        raise Refused(f"only the other nodes have the change: {'; '.join(overrides)}. Change [access.users] there")


@app.command("list")
@for_admin
def list_users(access: Access) -> None:
    """Print each user with its rules."""
    for line in access.ask(b"ACL", b"LIST"):
        echo(" ".join("#…" if word[0] == "#" else word for word in line.decode().split()[1:]))
        if line.startswith(b"user default on nopass"):
            echo(
                "warning: clients need no password; see docs/operations/security.md to close the user default", err=True
            )


@app.command("set", context_settings={"ignore_unknown_options": True})
@for_admin
def set_user(
    name: str,
    access: Access,
    rules: Annotated[list[str] | None, typer.Argument(help="As in ACL SETUSER: on +@read '~shop:*'")] = None,
    new_password: Annotated[bool, typer.Option("--new-password", help="Add a password from standard input.")] = False,
) -> None:
    """Create a user on all nodes, or add rules to one."""
    words = [rule.encode() for rule in rules or ()]
    if new_password:
        words.append(b">" + _read_password())
    is_new = False
    with suppress(Denied):  # the right to change users does not include the right to see them
        is_new = access.ask(b"ACL", b"GETUSER", name.encode()) is None
    access.ask(b"ACL", b"SETUSER", name.encode(), *words)
    require_no_override(access, b"SETUSER", name)
    echo(f"user {name} is saved")
    if is_new and b"on" not in map(bytes.lower, words):
        echo(f"warning: there was no user {name}; to restrict an existing one, check its name", err=True)


@app.command()
@for_admin
def delete(name: str, access: Access) -> None:
    """Delete a user, and close its connections."""
    if not access.ask(b"ACL", b"DELUSER", name.encode()):
        raise UsageError(f"there is no user {name!r}; see `quorate security users list`")
    require_no_override(access, b"DELUSER", name)
    echo(f"user {name} is deleted")


@app.command("hash")
def print_hash() -> None:
    """Read a password from standard input, and print its hash for a configuration file."""
    from quorate.node.doors.access import hash_password

    echo(hash_password(_read_password(), secrets.token_bytes(16)))


@trail.command()
@for_admin
def head(access: Access) -> None:
    """Print the newest record of each node in --at. Keep the result on another machine."""
    for at in access.at.split(","):
        echo(f"{at} {access._replace(at=at).ask(b'TRAIL', timeout=KNOCK_TIMEOUT_S).decode()}")


@trail.command()
def verify(
    directory: Annotated[Path, typer.Argument(help="A node's data directory, or a copy of its folder trail.")],
    key: Annotated[str, typer.Option("--trail-key", envvar="QUORATE_TRAIL_KEY", help="The node's access.trail_key.")],
    head: Annotated[str, typer.Option(help="An earlier result of `quorate security trail head` for this node.")] = "",
) -> None:
    """Check that no record was changed or removed (exit status 1: one was)."""
    from quorate.node.doors.access import verify_trail

    paths = sorted((directory / "trail" if (directory / "trail").is_dir() else directory).glob("[0-9]" * 12))
    if not paths:
        raise UsageError(f"{directory} has no trail; give the data directory of a node with access.trail_key")
    count, newest = verify_trail(((path.name, path.read_bytes()) for path in paths), key.encode(), head)
    echo(f"{count:,} records are intact; the head is {newest}")
    if not head:
        echo("without --head, the removal of the newest records cannot be detected")
