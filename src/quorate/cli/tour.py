"""The guided tour."""

import sys
from pathlib import Path
from typing import Annotated

import typer

from quorate.cli.arguments import check_paths
from quorate.cli.console import Console


def tour(
    context: typer.Context,
    name: Annotated[str, typer.Argument(help='A chapter, a topic, or "all". Without one: the contents.')] = "",
    html: Annotated[Path | None, typer.Option(help="Write one offline page to this file.")] = None,
) -> None:
    """Explain distributed systems with live demonstrations. In a terminal, Enter shows the next topic."""
    from quorate.lab import tour as lab

    chapters, console = lab.select(name or "all"), Console(highlight=False)
    runner = lab.Runner(lambda words: context.find_root().command.main(words, "quorate", standalone_mode=False))
    if html:
        check_paths(html)
        console.print(f"Running the commands of {sum(len(chapter.topics) for chapter in chapters.values())} topics…")
        html.write_text(lab.render_page(chapters, runner), "utf-8")
        console.print(f"Wrote {html}")
    elif name:
        lab.walk(chapters, runner, console, is_interactive=console.is_terminal and sys.stdin.isatty())
    else:
        lab.print_contents(chapters, console)
