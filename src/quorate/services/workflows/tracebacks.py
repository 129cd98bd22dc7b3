"""Says where in the application an error was raised."""

import traceback
from pathlib import Path
from typing import Final

_OWN_FOLDER: Final = str(Path(__file__).parents[2] / "_")[:-1]
TRACEBACK_LENGTH_MAX: Final = 4_000


def place_of(error: BaseException) -> str:
    """Return the file and the line of the innermost call outside of Quorate, or else of the innermost one."""
    frames = traceback.TracebackException.from_exception(error, lookup_lines=False).stack
    place = next((frame for frame in reversed(frames) if not frame.filename.startswith(_OWN_FOLDER)), frames[-1])
    return f"{place.filename}:{place.lineno}"


def traceback_of(error: BaseException) -> str:
    """Return the end of the traceback of an error and its causes, without the calls inside Quorate."""
    whole = traceback.TracebackException.from_exception(error, lookup_lines=False, compact=True)
    part: traceback.TracebackException | None = whole
    while part is not None:
        part.stack[:] = [frame for frame in part.stack if not frame.filename.startswith(_OWN_FOLDER)]
        part = part.__cause__ or part.__context__
    # A long message must not displace the calls.
    text = "".join(lines[: TRACEBACK_LENGTH_MAX // 4].rstrip("\n") + "\n" for lines in whole.format())
    return ("…" * (len(text) > TRACEBACK_LENGTH_MAX) + text[-TRACEBACK_LENGTH_MAX:]).encode(errors="replace").decode()
