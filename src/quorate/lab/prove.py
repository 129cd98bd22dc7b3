"""The earlier path of `quorate.races`, for type checkers and editors. `moved.py` serves the import."""

from quorate.races import *  # noqa: F403
