"""Runs an unmodified script as the main thread of a host."""

import asyncio
import contextlib
import os
import sys
import types
from collections.abc import Iterator, Sequence
from typing import Any

from quorate.sim.running import running_incarnation


async def run_script(path: str, argv: Sequence[str] = ()) -> Any:
    """Run a file as `__main__`; return the result of its last `asyncio.run`, or the script's globals if there is none.

    `sys.argv`, `sys.modules["__main__"]` and the first entry of `sys.path` are the script's only while its main thread
    runs, because hosts share them.

    Raises:
        ScriptFailed: it called `sys.exit` with a status other than 0.
        Exception: the script's own error.
    """
    module = types.ModuleType("__main__")
    module.__file__ = path
    result: Any = vars(module)
    own: Any = ([path, *argv], [os.path.dirname(path), *sys.path], module)
    real_run = asyncio.Runner.run

    def run(*args: Any, **keywords: Any) -> Any:
        nonlocal result
        result = real_run(*args, **keywords)
        return result

    @contextlib.contextmanager
    def as_main() -> Iterator[None]:
        runner: Any = asyncio.Runner
        shared = sys.argv, sys.path, sys.modules["__main__"]
        (sys.argv, sys.path, sys.modules["__main__"]), runner.run = own, run
        try:
            yield
        finally:
            (sys.argv, sys.path, sys.modules["__main__"]), runner.run = shared, real_run

    def main() -> None:
        with open(path, "rb") as file:
            code = compile(file.read(), path, "exec", dont_inherit=True)
        exec(code, vars(module))

    incarnation = running_incarnation()
    assert incarnation is not None, "a script is launched on a host"
    await incarnation.threads.run_main(main, as_main)
    return result
