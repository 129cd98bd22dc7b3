"""Refuses what would leave the simulation, so that a proof neither changes real data nor holds for the wrong reason.

The simulator refuses child processes and `open` for writing. An escape counts even if the code catches its error.
"""

import fcntl
import os
import socket
import sys
from collections.abc import Callable, Collection
from typing import Any

from quorate.races.native_clients import watch_native_clients
from quorate.races.patching import intercept, when_imported
from quorate.races.points import Points, has_django
from quorate.races.shared_sessions import shared_sessions
from quorate.sim import World
from quorate.sim.running import running_incarnation


def refuse_escapes(points: Points, *, drivers: Collection[str] = ()) -> None:
    """Refuse other databases, other hosts, and sockets that were open before the proof, except for some drivers."""

    def is_followed(wrapper: Any, *_: object) -> bool:
        return hasattr(wrapper, "_join") or (wrapper.vendor == "postgresql" and wrapper.Database.__name__ in drivers)

    def has_driver(engine: Any) -> bool:
        return engine.driver.startswith("quorate") or engine.driver in drivers

    other = "uses a database that is not in Quorate"
    if drivers:
        other += f", nor in PostgreSQL through {' or '.join(drivers)}; "
        other += "run this test on one of those (in Django, set ENGINE)"
    if has_django():
        from django.db.backends.base.base import BaseDatabaseWrapper

        points.wrap(BaseDatabaseWrapper, "_cursor", points.escaping(other, is_followed))
    if module := sys.modules.get("sqlalchemy.engine.base"):
        points.wrap(module.Engine, "raw_connection", points.escaping(other, has_driver))
    for name in ("psycopg", "psycopg2", "MySQLdb"):  # their sockets are in C
        if name in sys.modules and name not in drivers:
            points.wrap(sys.modules[name], "connect", points.escaping(other))
    for kind in (socket.socket, sys.modules["ssl"].SSLSocket):
        for name in ("send", "sendall", "sendto", "sendmsg"):
            points.wrap(kind, name, points.escaping("uses a real connection; replace it with a stand-in in `outside`"))

    def find(call: Callable[[], Any], _world: World, name: object, asker: Any) -> Any:
        found = call()
        if found is None or (found is asker and name not in (asker.ip, asker.name)):
            points.escape(f"connects to {name}, which is not simulated; replace that call with a stand-in in `outside`")
        return found

    points.wrap(World, "find", find)


def refuse_native_clients(points: Points) -> None:
    """Refuse to send through a library of C. These hooks stay for the life of the process."""

    def refuse(package: str) -> None:
        if points.watcher is not None and points.watcher.is_watching():
            raise points.escape(f"uses the network through {package}; replace that call with a stand-in in `outside`")

    watch_native_clients(refuse)


def keep_caches_in_memory() -> None:
    """Keep Python, Jinja and Mako from saving what they compile, which would count as a write to a file."""

    def without_file(real: Any, template: object, _module_path: object, filename: str) -> Any:
        return real(template, None, filename)

    sys.dont_write_bytecode = True
    when_imported("jinja2.bccache", lambda module: intercept(module.BytecodeCache, "set_bucket", lambda *_: None))
    when_imported("mako.template", lambda module: intercept(module.Template, "_compile_from_file", without_file))


def refuse_files(points: Points) -> None:
    """Refuse to change or lock files. All runs would share them."""
    what = "changes or locks a file; replace that call with a stand-in in `outside`"
    for name in ("remove", "unlink", "rename", "replace", "mkdir", "rmdir", "link", "symlink", "truncate"):
        points.wrap(os, name, points.escaping(what))
    for name in ("flock", "lockf"):
        points.wrap(fcntl, name, points.escaping(what))
    points.wrap(
        os, "open", points.escaping(what, lambda _, flags=os.O_RDWR, *__: not flags & (os.O_ACCMODE | os.O_CREAT))
    )


def refuse_shared_objects(points: Points) -> None:
    """Refuse a model or session that two processes use. Each would see what the other has only changed in memory."""
    owners: dict[int, tuple[object, object]] = {}

    def is_own(one: object, *_: object) -> bool:
        return owners.setdefault(id(one), (one, running_incarnation()))[1] is running_incarnation()

    def is_own_session(session: object, *_: object) -> bool:
        return session in shared_sessions.origins or is_own(session)

    what = "shares a model or a session with another process; load or open it in the request"
    if has_django():
        points.wrap(sys.modules["django.db.models"].Model, "save_base", points.escaping(what, is_own))
    if module := sys.modules.get("sqlalchemy.orm.session"):
        points.wrap(module.Session, "get_bind", points.escaping(what, is_own_session))
    shared_sessions.refuse_the_rest(points)
