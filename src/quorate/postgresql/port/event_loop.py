"""Runs the event loop of the owner or of a relay."""

import os
import traceback
from collections.abc import Coroutine
from typing import Any, NoReturn

import uvloop


def fail(text: str) -> NoReturn:
    """End the process with a sentence about the port."""
    os.write(2, f"the port of PostgreSQL {text}\n".encode(errors="replace"))
    os._exit(1)  # a normal exit would wait for the thread of a barrier


def run(work: Coroutine[Any, Any, None]) -> NoReturn:
    """Run a coroutine that returns only by an exception."""
    try:
        uvloop.new_event_loop().run_until_complete(work)
    finally:
        fail(f"has failed: {traceback.format_exc()}")
