"""The earlier path of `quorate.node.doors.resp`, for type checkers and editors. `moved.py` serves the import."""

from quorate.node.doors.resp import *  # noqa: F403
