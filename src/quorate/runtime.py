"""The earlier path of `quorate.base.runtime`, for type checkers and editors. `moved.py` serves the import."""

from quorate.base.runtime import *  # noqa: F403
