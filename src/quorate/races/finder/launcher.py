"""Starts the second process, with the hooks that must come before any module of the project.

Those give it databases of its own, and note its usage and its tokens. Django imports the settings and the models before
it creates a test runner, and pytest may load a plugin of the project before ours.
"""

import os
import runpy
import sys
from pathlib import Path
from typing import Final

from quorate.races.finder.logins import watch_signatures
from quorate.races.finder.plans import separate_databases
from quorate.races.finder.usage import usage_log

MODULE: Final = "quorate.races.finder.launcher"
_PLAN_OPTION: Final = "--races-plan="


def rerun_arguments(directory: Path) -> list[str]:
    """Return the command of this process, with the folder of a plan."""
    words = [*sys.orig_argv[1:], f"{_PLAN_OPTION}{directory}"]
    # The options of Python itself come first. Only a plain script or module is started from here.
    index = 0
    while words[index].startswith("-") and words[index] not in ("-m", "-c", "-"):
        index += 2 if words[index] in ("-W", "-X") else 1
    if words[index] == "-m" or os.path.isfile(words[index]):
        words[index:index] = ["-m", MODULE]
    return [sys.executable, *words]


def _main() -> None:
    [directory] = [Path(word.removeprefix(_PLAN_OPTION)) for word in sys.argv if word.startswith(_PLAN_OPTION)]
    usage_log(directory)
    separate_databases(directory)
    watch_signatures()
    del sys.argv[0]
    if sys.argv[0] == "-m":
        del sys.argv[0]
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        if not sys.flags.safe_path:
            sys.path[0] = os.path.dirname(os.path.realpath(sys.argv[0]))
        runpy.run_path(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    _main()
