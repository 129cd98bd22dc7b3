"""The Redis version that the server reports."""

from typing import Final

# The version whose behaviour and wording the server follows. Clients use it to choose commands.
REDIS_VERSION: Final = "7.0.15"
