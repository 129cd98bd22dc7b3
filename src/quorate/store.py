"""The earlier path of `quorate.node.store`, for type checkers and editors. `moved.py` serves the import."""

from quorate.node.store import *  # noqa: F403
