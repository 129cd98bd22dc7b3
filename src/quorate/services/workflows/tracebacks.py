"""Says where in the application an error was raised."""

import traceback
from pathlib import Path
from typing import Final

_OWN_FOLDER: Final = str(Path(__file__).parents[2] / "_")[:-1]


def place_of(error: BaseException) -> str:
    """Return the file and the line of the innermost call outside of Quorate, or else of the innermost one."""
    frames = traceback.TracebackException.from_exception(error, lookup_lines=False).stack
    place = next((frame for frame in reversed(frames) if not frame.filename.startswith(_OWN_FOLDER)), frames[-1])
    return f"{place.filename}:{place.lineno}"
