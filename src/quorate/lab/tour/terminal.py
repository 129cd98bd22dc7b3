"""The tour in a terminal."""

from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from quorate.lab.tour.topics import Chapter, Runner


def _grid() -> Table:
    return Table.grid(Column(style="cyan", no_wrap=True), Column(overflow="fold"), padding=(0, 2))


def print_contents(chapters: dict[str, Chapter], console: Console) -> None:
    """Print the names of all chapters and topics."""
    grid = _grid()
    for name, chapter in chapters.items():
        grid.add_row(name, Text.assemble((chapter.title, "bold"), "\n", ", ".join(chapter.topics)))
    console.print(grid)
    console.print("\nStart with `quorate lab tour all`, or name a chapter or a topic. `--html FILE` writes a page.")


def walk(chapters: dict[str, Chapter], runner: Runner, console: Console, *, is_interactive: bool) -> None:
    """Print one topic after another; if interactive, wait for Enter between them."""
    stops = [(chapter, topic) for chapter in chapters.values() for topic in chapter.topics.values()]
    for number, (chapter, topic) in enumerate(stops, 1):
        if is_interactive and number > 1 and not _is_wanted(topic.title, console):
            return
        console.rule(f"{chapter.title} ({number}/{len(stops)})", align="left", style="dim")
        console.print(Text.assemble((topic.title, "bold"), f"\n{topic.sentence}\n"))
        console.print(f"$ quorate {topic.command}", style="green", soft_wrap=True)
        console.print(runner.output(topic), end="\n\n", soft_wrap=True)
        grid = _grid()
        for label, text in topic.remarks.items():
            grid.add_row(label, text)
        console.print(grid, "")


def _is_wanted(title: str, console: Console) -> bool:
    try:
        return not console.input(Text(f"Next: {title} (Enter, or q to stop) ", "dim")).strip().lower().startswith("q")
    except EOFError:
        return False
