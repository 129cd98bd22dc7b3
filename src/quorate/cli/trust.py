"""The command that checks a network of quorum slices."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from quorate.cli.output import echo
from quorate.kernel.errors import ConfigError

if TYPE_CHECKING:
    from quorate.protocols.scp import Trust

app = typer.Typer(help="Check networks in which each node chooses whom it trusts.", no_args_is_help=True)


@app.command()
def check(
    file: Annotated[Path, typer.Argument(help='TOML with one line per node: a = "2 of (b c 2 of (d e f))".')],
    steps: Annotated[int, typer.Option(help="Limit of the search.", min=1)] = 200_000,
) -> None:
    """Check that all quorums intersect, and find the fewest crashes and lies that break the network.

    Exit status: 0 they intersect, 1 they do not, 2 unknown, 3 error.
    """
    from quorate.protocols.scp import SearchTooLarge, TrustSearch

    trust = _read_trust(file)
    search, status = TrustSearch(trust, steps), 2
    try:
        if split := search.split():
            echo(f"unsafe: the quorums {_listed(*split)} do not intersect, so they can decide differently")
            raise typer.Exit(1)
        echo(f"safe: all quorums of these {len(trust.nodes)} nodes intersect")
        status, down = 0, search.fewest_crashes()
        if stuck := trust.nodes - down - trust.quorum_in(trust.nodes - down):
            echo(f"crashes tolerated: {len(down) - 1}; without {_listed(down)}, {_listed(stuck)} cannot decide")
        liars = search.fewest_liars()
        if split := search.split(liars):
            echo(f"liars tolerated: {len(liars) - 1}; {_listed(liars)} can make {_listed(*split)} disagree")
    except SearchTooLarge as cause:
        echo(f"{'unknown' if status else 'further results are unknown'}: {cause}; raise --steps")
    raise typer.Exit(status)


def _read_trust(file: Path) -> "Trust":
    from quorate.base.runtime import read_text
    from quorate.node.server import naming_lines, parse_toml
    from quorate.protocols.scp import Trust

    text = read_text(file)
    rules = parse_toml(text, str(file))
    with naming_lines(text, str(file), lead="the rule of "):
        try:
            for node, rule in rules.items():
                if not isinstance(rule, str):
                    raise ConfigError(f'{node}: the file must have one line per node, such as a = "2 of (b c d)"')
            return Trust(rules)
        except ConfigError as cause:
            raise ConfigError(f"{file}: {cause}") from cause


def _listed(*groups: frozenset[str]) -> str:
    return " and ".join(f"({' '.join(sorted(group))})" for group in groups)
