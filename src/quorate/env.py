"""The earlier path of `quorate.base.env`, for type checkers and editors. `moved.py` serves the import."""

from quorate.base.env import *  # noqa: F403
