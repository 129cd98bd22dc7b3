"""Selects the files of quorate-client. Each part that it leaves out becomes a module that names what to install."""

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

HERE = Path(__file__).resolve().parent
PACKAGE = HERE.parents[1] / "src" / "quorate"

LEFT_OUT = {
    *("node", "protocols", "postgresql/imports", "postgresql/port", "postgresql/supervisor"),
    *("django/postgresql", "sql", "check", "lab"),
    *("races/cluster", "races/kinds", "races/outside", "races/search", "races/threaded", "races/trial"),
}
# Of the command line, only `worker` must run in the environment of the application.
COMMAND_FILES = {"__init__", "app", "console", "output", "verdicts", "worker"}

# If `name` were the module's own, `from package import module` would replace the message with "cannot import name".
PLACEHOLDER = """raise ModuleNotFoundError(
    f"{__name__} is not a part of quorate-client; install quorate-db instead, or run this with its command `quorate`",
    name="quorate",
)
"""


def is_left_out(part: Path) -> bool:
    """Return whether the wheel lacks a package, or a module without its suffix."""
    return part.as_posix() in LEFT_OUT or (part.parent.name == "cli" and part.name not in COMMAND_FILES)


def select(folder: Path, scratch: Path) -> Iterator[tuple[Path, Path]]:
    """Yield the source of each file, and its path in the package."""
    for source in sorted(folder.iterdir()):
        path = source.relative_to(PACKAGE)
        if source.name == "__pycache__" or source.suffix == ".so":
            continue
        if is_left_out(path.with_suffix("")):
            if source.is_file() and source.suffix != ".py":
                continue  # the data of a module, whose name it may share
            placeholder = scratch / ".".join(path.parts)
            placeholder.write_text(PLACEHOLDER)
            yield placeholder, path.with_suffix(".py")
        elif source.is_dir():
            yield from select(source, scratch)
        elif path == Path("__main__.py"):
            yield HERE / "main.py", path
        else:
            yield source, path


class SelectionHook(BuildHookInterface[Any]):
    """Adds the files to the wheel."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Select the files."""
        self._scratch = tempfile.TemporaryDirectory()
        for source, path in select(PACKAGE, Path(self._scratch.name)):
            build_data["force_include"][str(source)] = f"quorate/{path.as_posix()}"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove the placeholders."""
        self._scratch.cleanup()
