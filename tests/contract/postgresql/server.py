"""One real PostgreSQL for each process of tests. Its databases have the order and case of ICU's en-US."""

import contextlib
import itertools
import os
from functools import cache
from pathlib import Path

from quorate.postgresql.programs import Programs
from quorate.sim.postgres.installation import _PORT, USER, Installation

NUMBERS = itertools.count()


@cache
def installation():
    return Installation()


@cache
def newer_installation():
    """Return a server for the forms that version 15 lacks, if NEWER_POSTGRESQL has the folder of its programs."""
    programs = os.environ.get("NEWER_POSTGRESQL")
    return Installation(Programs(Path(programs))) if programs else installation()


@contextlib.contextmanager
def new_database(start=installation):
    """Yield the URL of an empty database. Its host is the directory of a socket."""
    server, name = start(), f"test_{next(NUMBERS)}"
    query = server.control.query
    query(f"CREATE DATABASE {name} TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US' LOCALE 'C.UTF-8'")
    query(f"ALTER DATABASE {name} SET deadlock_timeout = '1s'")
    query(f"ALTER DATABASE {name} SET default_text_search_config = english")
    try:
        yield f"postgresql://{USER}@/{name}?host={server._directory}&port={_PORT}"
    finally:
        query(f"DROP DATABASE {name} WITH (FORCE)")
