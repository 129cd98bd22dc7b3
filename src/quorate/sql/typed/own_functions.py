"""Reports a function of the application that a built-in one hides, for example since an upgrade."""

import logging
from functools import lru_cache

from quorate.sql.typed.calls import is_left_to_sqlite
from quorate.sql.typed.term_parser import WITHOUT_PARENTHESES

log = logging.getLogger("quorate.sql")


@lru_cache(1024)
def warn_if_hidden(name: str) -> None:
    """Log once for each folded name. As in PostgreSQL, the built-in function comes first."""
    if name not in WITHOUT_PARENTHESES and not is_left_to_sqlite(name, []):
        log.warning("%s() is built into PostgreSQL's dialect, which hides your function; rename or remove yours", name)
