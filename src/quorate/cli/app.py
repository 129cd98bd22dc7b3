"""The command tree, and the conversion of errors to exit statuses. Only the command that runs is imported."""

import pkgutil
import sys
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from functools import cache
from typing import Annotated, Any, Final

import typer
from typer.core import TyperGroup

from quorate.cli.output import echo, escape_unencodable, visible
from quorate.cli.verdicts import judging, statuses_of, write_last
from quorate.kernel.deprecation import old_code
from quorate.version import __version__

_SECTIONS: Final = {
    "Start": {
        "tour": "tour:tour",
        "up": "cluster:up",
        "init": "deployment:init",
        "serve": "deployment:serve",
        "files": "deployment:files",
    },
    "Operate a cluster": {
        "status": "cluster:status",
        "health": "deployment:health",
        "members": "cluster:members",
        "transfer-leader": "cluster:transfer_leader",
        "reload": "rollout:reload",
        "rollout": "rollout:app",
        "keyspaces": "keyspaces:keyspaces",
        "ranges": "keyspaces:ranges",
        "move": "moving:app",
        "incident": "incident:incident",
    },
    "Back up and repair": {
        "backup": "backup:app",
        "snapshot": "data:snapshot",
        "repair": "keyspaces:repair",
        "doctor": "data:doctor",
    },
    "Move data in and out": {
        "import": "transfer:import_",
        "export": "transfer:export",
    },
    "Secure": {
        "users": "users:app",
        "trail": "users:trail",
        "certs": "data:certs",
        "keys": "audit:keys",
        "audit": "audit:app",
    },
    "Run applications": {
        "sql": "sql:sql",
        "worker": "worker:worker",
        "queues": "queues:queues",
        "release": "release:app",
        "workflows": "workflows:app",
        "services": "discovery:services",
        "register": "discovery:register",
        "gateway": "discovery:gateway",
        "sidecar": "discovery:sidecar",
    },
    "Find bugs": {
        "trial": "laboratory:trial",
        "sim": "simulation:sim",
        "prove": "prove:prove",
        "check": "check:check",
        "explore": "check:explore",
        "trust": "trust:app",
        "museum": "simulation:museum",
        "maelstrom-node": "maelstrom:node",
        "maelstrom-run": "maelstrom:run",
    },
    "Compare designs": {
        "show": "laboratory:show",
        "compare": "compare:app",
        "placement": "check:placement",
        "league": "laboratory:league",
        "bench": "laboratory:bench",
    },
}
"""Section of --help → command → module:name of its function or its `typer.Typer`, in this package."""
_SECTION_OF: Final = {name: section for section, commands in _SECTIONS.items() for name in commands}


@cache
def _load(name: str) -> Any:
    section = _SECTION_OF[name]
    target = pkgutil.resolve_name(f"quorate.cli.{_SECTIONS[section][name]}")
    if name == "bench":
        target = old_code("cli").with_benchmarks(target)
    parent = typer.Typer(pretty_exceptions_enable=False)
    if isinstance(target, typer.Typer):
        parent.add_typer(target, name=name, rich_help_panel=section)
    else:
        parent.command(name, rich_help_panel=section)(target)
    return typer.main.get_group(parent).commands[name]


class _Commands(Mapping[str, Any]):
    """All commands by name; each is imported on first use."""

    def __getitem__(self, name: str) -> Any:
        return _load(name)

    def __iter__(self) -> Iterator[str]:
        return iter(_SECTION_OF)

    def __len__(self) -> int:
        return len(_SECTION_OF)


class _Root(TyperGroup):
    def __init__(self, **options: Any) -> None:
        options["commands"] = _Commands()
        super().__init__(**options)

    def list_commands(self, ctx: Any) -> list[str]:
        return list(self.commands)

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


@app.callback()
def options(
    version: Annotated[
        bool, typer.Option("--version", help="Print the version and exit.", is_eager=True, callback=_print_version)
    ] = False,
) -> None:
    """Run, test and verify distributed systems."""


def main() -> None:
    """Run the command line. On an error, print one sentence and exit with status 1 (2: may have happened)."""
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
