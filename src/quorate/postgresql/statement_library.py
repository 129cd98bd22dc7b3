"""Decides whether a server loads `pg_stat_statements`, from which the costliest statements are read.

A cluster asks for it with a setting of its own, and not with `shared_preload_libraries`. So a machine without the
library still starts its server, and a user's own list of libraries does not turn it off. PostgreSQL accepts any
setting with a dot in its name.
"""

import contextlib
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from quorate.kernel.errors import UsageError
from quorate.postgresql.programs import Programs

LIBRARY: Final = "pg_stat_statements"
TRACKING: Final = "quorate.track_statements"
"""The setting. It is "on" in the record of a new cluster, and off without a value."""

_PRELOADED: Final = "shared_preload_libraries"
# The library would store the passwords of statements such as ALTER ROLE in a file. Before version 17, it would also
# give each of Django's savepoints an entry, which displaces the others.
_DEFAULTS: Final = {f"{LIBRARY}.track_utility": "off"}
# Relative to the parent of the programs' folder. Some packages have `pg_config` only among their development files.
_USUAL_FOLDERS: Final = ("lib", "lib/postgresql", "lib64/pgsql")
# In a list, a name in double quotes may have commas.
_LIST_ITEM: Final = re.compile(r'(?:"[^"]*"|[^,"])+')


def with_library(settings: Mapping[str, str], programs: Programs) -> dict[str, str]:
    """Return the settings of a server, with the library if they ask for it and the installation has it."""
    if settings.get(TRACKING) != "on" or not _is_installed(programs):
        return dict(settings)
    names = [*_other_libraries(settings.get(_PRELOADED, "")), LIBRARY]
    return {**_DEFAULTS, **settings, _PRELOADED: ",".join(names)}


def without_library(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings for a recovery. No WAL needs the library, and the machine may lack it."""
    return {
        name: ",".join(_other_libraries(value)) if name == _PRELOADED else value for name, value in settings.items()
    }


def _other_libraries(preloaded: str) -> list[str]:
    names = [name.strip() for name in _LIST_ITEM.findall(preloaded)]
    return [name for name in names if name and Path(name.strip('"')).stem != LIBRARY]


def _is_installed(programs: Programs) -> bool:
    folders = [programs.directory.resolve().parent / name for name in _USUAL_FOLDERS]
    with contextlib.suppress(UsageError, OSError):
        folders = [Path(programs.run("pg_config", "--pkglibdir").strip())]
    return any((folder / f"{LIBRARY}{suffix}").is_file() for folder in folders for suffix in (".so", ".dylib"))
