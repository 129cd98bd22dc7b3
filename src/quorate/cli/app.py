"""The command tree, and the conversion of errors to exit statuses. Only the command that runs is imported."""

import pkgutil
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import nullcontext
from functools import cache
from textwrap import fill
from typing import Annotated, Any, Final

import typer
from typer.core import TyperGroup

from quorate.cli.output import echo, escape_unencodable, visible
from quorate.cli.verdicts import judging, statuses_of, write_last
from quorate.version import __version__

_COMMANDS: Final[dict[str, tuple[str, str | dict[str, str]]]] = {
    "up": ("Run a cluster on this machine, and print how to reach it.", "cluster:up"),
    "down": ("Stop that cluster; its data stays.", "cluster:down"),
    "demo": ("Run a Django shop under faults, and check its books.", "demo:demo"),
    "sql": ("Run SQL, or import, export or mirror a database.", "sql:sql"),
    "worker": ("Run the jobs, workflows and schedules of an application.", "worker:worker"),
    "queues": ("Show the jobs in the queues, and retry dead letters.", "queues:queues"),
    "workflows": ("List, inspect, signal, resume and cancel workflows.", "workflows:app"),
    "prove": ("Test your own code under faults in the simulator.", "prove:prove"),
    "init": ("Write the files and passwords of a secure cluster.", "deployment:init"),
    "deploy": ("Install and start those nodes on their hosts, through ssh.", "deploy.command:deploy"),
    "serve": ("Run one node.", "deployment:serve"),
    "status": ("Show the state of each node.", "cluster:status"),
    "postgresql": ("Create, import, configure and upgrade the real PostgreSQL.", "postgresql:app"),
    "backup": ("Back up, and restore to a point in time.", "backup:app"),
    "rollout": ("Restart or upgrade the nodes without downtime.", "rollout:app"),
    "import": ("Copy keys from Redis, Valkey, etcd or a file.", "transfer:import_"),
    "export": ("Write all keys to a file.", "transfer:export"),
    "cluster": (
        "Change the members of a cluster, examine it, and repair it.",
        {
            "health": "deployment:health",
            "members": "cluster:members",
            "transfer-leader": "cluster:transfer_leader",
            "kill-command": "cluster:kill_command",
            "reload": "rollout:reload",
            "keyspaces": "keyspaces:keyspaces",
            "ranges": "keyspaces:ranges",
            "tickets": "tickets:tickets",
            "owner": "project_owner:owner",
            "move": "moving:app",
            "incident": "incident:incident",
            "test-alert": "alerts:send_test",
            "snapshot": "data:snapshot",
            "repair": "keyspaces:repair",
            "doctor": "data:doctor",
            "files": "deployment:files",
        },
    ),
    "security": (
        "Manage users, certificates, keys and audit logs.",
        {
            "users": "users:app",
            "login": "project_login:login",
            "trail": "users:trail",
            "certs": "data:certs",
            "keys": "audit:keys",
            "audit": "audit:app",
        },
    ),
    "mesh": (
        "Register services, route requests, and release new versions.",
        {
            "services": "discovery:services",
            "register": "discovery:register",
            "gateway": "discovery:gateway",
            "fetch": "fetch:fetch",
            "sidecar": "discovery:sidecar",
            "release": "release:app",
        },
    ),
    "lab": (
        "Take the tour; simulate, check and compare distributed systems.",
        {
            "tour": "tour:tour",
            "sim": "simulation:sim",
            "trial": "laboratory:trial",
            "check": "check:check",
            "explore": "check:explore",
            "trust": "trust:app",
            "museum": "simulation:museum",
            "maelstrom-node": "maelstrom:node",
            "maelstrom-run": "maelstrom:run",
            "show": "laboratory:show",
            "compare": "compare:app",
            "placement": "check:placement",
            "league": "laboratory:league",
            "bench": "laboratory:bench",
        },
    ),
}
"""Command → its line in --help, and module:name of its function or `typer.Typer` in this package, or its members."""


@cache
def _load(name: str, path: str) -> Any:
    target = pkgutil.resolve_name(f"quorate.cli.{path}")
    parent = typer.Typer(pretty_exceptions_enable=False)
    if isinstance(target, typer.Typer):
        parent.add_typer(target, name=name)
    else:
        parent.command(name)(target)
    return typer.main.get_group(parent).commands[name]


def _load_first_word(name: str) -> Any:
    summary, target = _COMMANDS[name]
    if isinstance(target, str):
        return _load(name, target)
    return _Group(target, lambda member: _load(member, target[member]), name=name, help=summary, no_args_is_help=True)


class _Commands(Mapping[str, Any]):
    """Commands by name; each is imported on first use."""

    def __init__(self, names: Collection[str], load: Callable[[str], Any]) -> None:
        self._names, self._load = names, load

    def __getitem__(self, name: str) -> Any:
        return self._load(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


class _Group(TyperGroup):
    def __init__(self, names: Collection[str], load: Callable[[str], Any], **options: Any) -> None:
        options["commands"] = _Commands(names, load)
        super().__init__(**options)

    def list_commands(self, ctx: Any) -> list[str]:
        return list(self.commands)


class _Root(_Group):
    def __init__(self, **options: Any) -> None:
        super().__init__(_COMMANDS, _load_first_word, **options)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Fit the help into 24 lines of 80 columns, and import no command for it."""
        echo(f"Usage: {ctx.command_path} COMMAND [--help] | --version | --install-completion")
        echo(fill(self.help or "", 80))
        for name, (summary, _) in _COMMANDS.items():
            echo(f"  {name:<11}{summary}")

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.meta["quorate.statuses"] = statuses_of(args)
        return super().parse_args(ctx, args)

    def invoke(self, ctx: Any) -> Any:
        # This includes the import of the command and the parsing of its options.
        with judging(statuses) if (statuses := ctx.meta["quorate.statuses"]) else nullcontext():
            return super().invoke(ctx)


app = typer.Typer(name="quorate", cls=_Root, no_args_is_help=True, pretty_exceptions_enable=False)


def _print_version(is_wanted: bool) -> None:
    if is_wanted:
        echo(f"quorate {__version__}")
        raise typer.Exit


def _print_help(context: typer.Context, is_wanted: bool) -> None:
    """The usual option adds an empty line, for which the screen has no room."""
    if is_wanted:
        context.get_help()
        raise typer.Exit


@app.callback(help="One cluster for the whole state of a Python application.")
def options(
    version: Annotated[
        bool, typer.Option("--version", help="Print the version and exit.", is_eager=True, callback=_print_version)
    ] = False,
    _help: Annotated[
        bool, typer.Option("--help", help="Print the commands.", is_eager=True, callback=_print_help)
    ] = False,
) -> None:
    """Declare the options that come before a command."""


def main() -> None:
    """Run the command line. On an error, print one sentence and exit with 1 (2: wrong use, or may have happened)."""
    escape_unencodable()
    try:
        app()
    except OSError as cause:
        _fail("error", cause, 1)
    except Exception as cause:
        from quorate.kernel.errors import QuorateError

        if not isinstance(cause, QuorateError):
            raise
        _fail(cause.code.lower(), cause, cause.exit_status)


def _fail(word: str, cause: Exception, status: int) -> None:
    from rich.text import Text

    from quorate.cli.console import Console

    console = Console(stderr=True)
    with console.capture() as line:
        console.print(Text.assemble((word, "bold red"), visible(f": {cause}")), soft_wrap=True)
    write_last(sys.stderr, line.get())
    sys.exit(status)
