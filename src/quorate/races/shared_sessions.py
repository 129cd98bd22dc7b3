"""Gives each request of a search its own SQLAlchemy session, although the suite gives the application that of its test.

Suites do that in many ways: through `dependency_overrides`, a global, or a factory that is bound to the test's
connection. So the `Session` object stays the same, and each simulated process gets its own state in it: an empty
identity map, and a transaction on a connection of its own. That transaction ends with the request, as it does in the
code that the suite has replaced.
"""

import contextlib
import functools
import importlib
import sys
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any, Final

from quorate.kernel.processes import per_process
from quorate.races.outcomes import CLIENT_ERROR_MIN
from quorate.races.patching import intercept, when_imported
from quorate.races.points import Points, own_place
from quorate.sim.running import running_incarnation

_OWN_CONNECTION: Final = """uses the Connection of {origin}. Give each request its own, as in:
    def own_connection():
        with engine.begin() as connection:
            yield connection
    app.dependency_overrides[get_connection] = own_connection"""
_OWN_MODEL: Final = """changes a {model} that the session of {origin} has loaded. Load it in each request, as in:
    key = sqlalchemy.inspect({name}).identity
    app.dependency_overrides[get_{name}] = lambda db=Depends(get_db): db.get({model}, key)"""


def sessions() -> list[Any]:
    """Return all sessions of this process, also those inside asynchronous ones."""
    module = sys.modules.get("sqlalchemy.orm.session")
    return list(module._sessions.values()) if module else []


def is_async(session: object) -> bool:
    """Return whether the calls of a session need `greenlet_spawn`."""
    module = sys.modules.get("sqlalchemy.ext.asyncio")
    return module is not None and module.async_session(session) is not None


def spawned(function: Callable[..., object], *args: object) -> Any:
    """Return a coroutine that calls a method of the plain session within an asynchronous one."""
    return importlib.import_module("sqlalchemy.util").greenlet_spawn(function, *args)


class _SharedSessions:
    """See the module. It does nothing until `watch`, so `race` and `crash` still refuse a shared session."""

    def __init__(self) -> None:
        # The sessions and connections of the test → the words that say which code has opened each.
        self.origins: weakref.WeakKeyDictionary[Any, str] = weakref.WeakKeyDictionary()
        # During a search: the `id` of the state of each object in those sessions → its session.
        self._owners: dict[int, Any] = {}
        # For each simulated process: the sessions that stand for those of the test.
        self._used: defaultdict[object, list[Any]] = defaultdict(list)

    def watch(self, fixture: Callable[[], str]) -> None:
        """Install the hooks. `fixture` returns the name of the one that runs now, or ""."""

        def note(opened: object, *_: object) -> None:  # SQLAlchemy 1.4 has a further argument
            if running_incarnation() is None:
                owner = f"the fixture `{fixture()}`" if fixture() else "the test"
                self.origins[opened] = f"{owner} ({own_place() or 'in a library'})"

        def watch_connections(sqlalchemy: Any) -> None:
            sqlalchemy.event.listen(sqlalchemy.engine.Engine, "engine_connect", note)

        when_imported("sqlalchemy", watch_connections)
        when_imported("sqlalchemy.orm.session", functools.partial(self._watch_sessions, note))
        when_imported("fastapi.routing", lambda module: intercept(module, "run_endpoint_function", self._run_endpoint))

    def _watch_sessions(self, note: Callable[[object], None], module: Any) -> None:
        @functools.wraps(real := module.Session.__init__)
        def create(session: Any, *args: object, **options: object) -> None:
            vars(session).update(_trans_context_manager=None, info={})  # `per_process` needs them in the object itself
            real(session, *args, **options)
            note(session)

        module.Session.__init__ = create
        per_process(
            module.Session,
            self.origins.__contains__,
            identity_map=lambda first: type(first)(),
            info=dict,
            **dict.fromkeys(("_new", "_deleted"), lambda _: {}),
            **dict.fromkeys(("_flushing", "_warn_on_events"), lambda _: False),
            **dict.fromkeys(("_transaction", "_nested_transaction", "_trans_context_manager"), lambda _: None),
        )
        intercept(module.SessionTransaction, "_connection_for_bind", self._connect)

    def _connect(self, real: Any, transaction: Any, bind: Any, *args: object) -> Any:
        used = self._used[running_incarnation()]
        if (transaction.session in self.origins or bind in self.origins) and transaction.session not in used:
            used.append(transaction.session)
        return real(transaction, bind.engine if bind in self.origins else bind, *args)

    async def _run_endpoint(self, real: Any, *, values: dict[str, Any], is_coroutine: bool, **options: object) -> Any:
        """A suite often overrides the present user with an object of its session. Production loads it each time."""
        own = dict(values)
        for name, value in values.items():
            state: Any = getattr(value, "__dict__", {}).get("_sa_instance_state")
            if (session := self._owners.get(id(state))) is None:
                continue
            load = functools.partial(session.get, type(value), state.identity)
            if is_async(session):
                own[name] = await spawned(load)
            elif is_coroutine:
                own[name] = load()
            else:
                own[name] = await importlib.import_module("starlette.concurrency").run_in_threadpool(load)
        return await real(values=own, is_coroutine=is_coroutine, **options)

    @contextlib.contextmanager
    def lent(self) -> Iterator[None]:
        """Surround a search. Some suites replace `commit` by `flush` in their session, unlike production."""
        replaced = [(session, vars(session).get("commit")) for session in sessions()]
        replaced = [(session, commit) for session, commit in replaced if commit == session.flush]
        self._owners = {id(state): session for session in sessions() for state in session.identity_map.all_states()}
        for session, _ in replaced:
            del session.commit
        try:
            yield
        finally:
            self._owners = {}
            for session, commit in replaced:
                session.commit = commit

    def as_request(self, send: Callable[[], object], run_async: Callable[..., object]) -> object:
        """Send a request. Then commit what it has left in the sessions of the test, unless it was refused."""
        result = send()
        if getattr(result, "status_code", 0) < CLIENT_ERROR_MIN:
            for session in self._used.pop(running_incarnation(), ()):
                if is_async(session):
                    run_async(_commit_async, session)
                else:
                    session.commit()
                session.expunge_all()  # the same process may send a further request
        return result

    def refuse_the_rest(self, points: Points) -> None:
        """Refuse the objects of the test that a request cannot have for itself, and say what to write instead."""

        def execute(call: Callable[[], Any], connection: object, *_: object) -> Any:
            if origin := self.origins.get(connection):
                raise points.escape(_OWN_CONNECTION.format(origin=origin))
            return call()

        def change(call: Callable[[], Any], state: Any, *_: object) -> Any:
            if (session := self._owners.get(id(state))) is not None:
                model = state.class_.__name__
                origin = self.origins.get(session, "the test")
                raise points.escape(_OWN_MODEL.format(model=model, name=model.lower(), origin=origin))
            return call()

        if self.origins:
            points.wrap(sys.modules["sqlalchemy.engine.base"].Connection, "_execute_context", execute)
        if self._owners:
            points.wrap(sys.modules["sqlalchemy.orm.state"].InstanceState, "_modified_event", change)


async def _commit_async(session: Any) -> None:
    await spawned(session.commit)


shared_sessions: Final = _SharedSessions()
