"""The console of all commands. It is apart from `output.py`, because importing rich slows down a health probe."""

from collections.abc import Iterable
from typing import Any, Final

import rich.console
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from quorate.cli.output import visible

_UNLIMITED_WIDTH: Final = 1 << 20


class Console(rich.console.Console):
    """Prints text as it is: without markup or emoji codes, and uncut. For colours, use `style=` or `Text`.

    A terminal gets long cells on several lines. A pipe or file gets whole lines, so that `grep` finds every name.
    """

    def __init__(self, *, stderr: bool = False, highlight: bool = True) -> None:
        super().__init__(stderr=stderr, highlight=highlight, markup=False, emoji=False)

    def print(self, *objects: Any, **options: Any) -> None:
        """Print text, tables or panels."""
        if not self.is_terminal:
            options = {"crop": False, "soft_wrap": all(isinstance(one, str) for one in objects), **options}
        super().print(*objects, **options)

    def render_str(self, text: str, **options: Any) -> Text:
        """Convert a line or a cell."""
        return super().render_str(visible(text), **options)

    def render(
        self, renderable: rich.console.RenderableType, options: rich.console.ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        """Lay out an object. rich calls this for each of its parts too."""
        options = options or self.options
        if isinstance(renderable, Text) and (plain := visible(renderable.plain)) != renderable.plain:
            renderable = renderable.blank_copy(plain)
        elif isinstance(renderable, Table):
            for column in renderable.columns:
                if not column.no_wrap:
                    column.overflow = "fold"
            # Grids and the tables in a panel are layouts, which must keep their width.
            is_listing = renderable.show_header and not renderable.expand and options.max_width == self.width
            if is_listing and not self.is_terminal:
                options = options.update_width(_UNLIMITED_WIDTH)
        return super().render(renderable, options)
