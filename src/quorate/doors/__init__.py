"""The earlier path of `quorate.node.doors`, for type checkers and editors. `moved.py` serves the import."""

from quorate.node.doors import *  # noqa: F403
