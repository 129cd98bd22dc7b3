"""Old commands and options of the command line. `--help` does not show them."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from quorate.cli.access import ADMIN_PASSWORD_DEFAULT, Access
from quorate.cli.output import echo
from quorate.kernel.errors import QuorateError, UsageError

_PARTS: Final = ("anti_entropy", "clocks", "crdt", "leaderless", "sketches", "placement")


def _warn(old: str, new: str) -> None:
    echo(f"warning: {old} is deprecated; use {new}", err=True)


def run_as_default_user(command: Callable[..., None], at: str, login: dict[str, Any], values: dict[str, Any]) -> bool:
    """Run an administrative command as release 0.1.0 did, unless the administrator's password is known.

    Args:
        command: takes `access` and the values.
        at: addresses of nodes.
        login: the options for the login; `password` is removed.
        values: the command's own options.

    Returns:
        Whether the command has run.
    """
    password = login.pop("password")
    has_admin = login["admin_password"] != ADMIN_PASSWORD_DEFAULT or Path(ADMIN_PASSWORD_DEFAULT[1:]).exists()
    if password and not (has_admin and password == os.environ.get("QUORATE_PASSWORD")):
        _warn("--password for an administrative command", "--admin-password")
    if has_admin:
        return False
    tls = {name: value for name, value in login.items() if not name.startswith("admin_")}
    try:
        command(access=Access(at, {**tls, "password": password}), **values)
    except QuorateError as cause:
        if "no permissions" not in str(cause):
            raise
        raise UsageError(f"{cause}. Give --admin-password @FILE, or set QUORATE_ADMIN_PASSWORD") from cause
    return True


def with_benchmarks(bench: Callable[..., None]) -> typer.Typer:
    """Return `quorate bench` with its former subcommands."""
    app = typer.Typer(subcommand_metavar="")
    app.callback(invoke_without_command=True)(bench)
    app.command("check", hidden=True)(_check)
    app.command("parts", hidden=True)(_parts)
    return app


def _check(
    scale: Annotated[float, typer.Option(help="Fraction of the full size: 1 is a million operations.")] = 0.1,
    only: Annotated[str, typer.Option(help="Only cases whose name contains this text.")] = "",
    porcupine: Annotated[Path | None, typer.Option(help="A program to compare with on the same histories.")] = None,
    seed: Annotated[int, typer.Option(help="Random seed.")] = 1,
) -> None:
    """Benchmark the checkers on generated histories."""
    rival = [f"--porcupine={porcupine}"] if porcupine else []
    _run_benchmark("check", f"--scale={scale}", f"--only={only}", f"--seed={seed}", *rival)


def _parts(parts: Annotated[list[str] | None, typer.Argument(help=f"{', '.join(_PARTS)}; none: all.")] = None) -> None:
    """Benchmark clocks, replicated types, sketches, placements and replicas."""
    for name in parts or ():
        if name not in _PARTS:
            raise UsageError(f"unknown part {name!r} (known: {', '.join(_PARTS)})")
    _run_benchmark("parts", *(parts or _PARTS))


def _run_benchmark(name: str, *args: str) -> None:
    """Run the benchmarks that come with the package, and not a package of that name in the current directory."""
    from quorate.base.runtime import shared_files

    _warn(f"quorate bench {name}", f"python -m benchmarks {name} in a checkout")
    path = os.pathsep.join(filter(None, [str(shared_files()), os.environ.get("PYTHONPATH")]))
    command = [sys.executable, "-P", "-m", "benchmarks", name, *args]
    raise typer.Exit(subprocess.run(command, env={**os.environ, "PYTHONPATH": path}, check=False).returncode)
