"""Answers the requests of the console for runs, jobs, SQL and PostgreSQL, through the services that clients use."""

import asyncio
import logging
from collections import Counter
from functools import cache, partial
from typing import Final
from urllib.parse import parse_qsl

import msgspec

from quorate.base.env import Env
from quorate.kernel import SECOND
from quorate.kernel.errors import Conflict, Denied, IndefiniteError, Overloaded, QuorateError, Refused, UsageError
from quorate.node.doors.access import Users
from quorate.node.doors.http import APPLICATION_PATH, APPLICATION_TIMEOUT_S, HttpRequest, Refusal
from quorate.node.server.console.routes import Action, View
from quorate.node.server.console.visitor import Visitor, identify, refuse_other_sites
from quorate.node.store import Backend

log = logging.getLogger("quorate.http")

REQUEST_COUNT_MAX: Final = 16
# Of one user. Each action is a record, so a flood would displace the history in the trail.
ACTIONS_PER_MINUTE_MAX: Final = 120
_STATUSES: Final = ((Denied, 403), (UsageError, 400), (Refused, 409), (Conflict, 409))
_IN_DOUBT: Final = "the action may have happened, so look before you repeat it"


@cache
def _routes() -> dict[str, type[View] | type[Action]]:
    from quorate.node.server.console import (  # slow to import, and most nodes never need them
        job_views,
        postgresql_views,
        run_views,
        sql_views,
    )

    return {**run_views.ROUTES, **job_views.ROUTES, **sql_views.ROUTES, **postgresql_views.ROUTES}


class Application:
    """The part of the HTTP port that shows and changes the data of applications."""

    def __init__(self, node: Backend, env: Env, users: Users) -> None:
        self._node, self._env, self._users = node, env, users
        self._request_count = 0
        self._minute = 0
        self._action_counts: Counter[str] = Counter()

    async def answer(self, request: HttpRequest, address: str, default_password: str) -> bytes | Refusal:
        """Return JSON, or why the request has failed. For `default_password`, see `identify`."""
        is_action = request.method == "POST"
        try:
            async with asyncio.timeout(APPLICATION_TIMEOUT_S):
                return refuse_other_sites(request) or await self._answer(request, address, default_password)
        except (TimeoutError, IndefiniteError) as cause:
            reason = str(cause) or f"no answer within {APPLICATION_TIMEOUT_S} s"
            return Refusal(504, f"{reason}; {_IN_DOUBT}" if is_action else reason)
        except QuorateError as cause:
            return Refusal(next((status for kind, status in _STATUSES if isinstance(cause, kind)), 503), str(cause))
        except Exception:  # clients can write anything to the keys of services
            log.exception("the console cannot answer %s", request.path)
            return Refusal(500, "the stored data cannot be read; see the log of this node")

    async def _answer(self, request: HttpRequest, address: str, default_password: str) -> bytes | Refusal:
        login = await identify(request, address, self._users, default_password)
        if isinstance(login, Refusal):
            return login
        name = request.path.removeprefix(APPLICATION_PATH)
        call = _parse(name, request)
        if isinstance(call, Refusal):
            return call
        if self._request_count >= REQUEST_COUNT_MAX:
            raise Overloaded(f"this node is answering {REQUEST_COUNT_MAX} requests of consoles; try again")
        visitor = Visitor(self._node, self._env, self._users, login, address)
        if isinstance(call, Action):
            fields = {key: value for key, value in msgspec.structs.asdict(call).items() if key != "value"}
            detail = f"{name} {msgspec.json.encode(fields).decode()}"
            visitor.on_write = cache(partial(self._record, login.name, address, detail))  # once, also after a conflict
        self._request_count += 1
        try:
            return msgspec.json.encode(await call.answer(visitor))
        finally:
            self._request_count -= 1

    def _record(self, user: str, address: str, detail: str) -> None:
        if (minute := self._env.clock.now() // (60 * SECOND)) != self._minute:
            self._minute = minute
            self._action_counts.clear()
        if self._action_counts[user] >= ACTIONS_PER_MINUTE_MAX:
            raise Overloaded(f"a user has {ACTIONS_PER_MINUTE_MAX} actions per minute; for more, use the Python API")
        self._action_counts[user] += 1
        self._users.record("console", user, address, detail)


def _parse(name: str, request: HttpRequest) -> View | Action | Refusal:
    if (kind := _routes().get(name)) is None:
        return Refusal(404, f"not found; available below {APPLICATION_PATH}: {', '.join(_routes())}")
    if issubclass(kind, Action) != (request.method == "POST"):
        return Refusal(400, f"{name} needs {'POST' if issubclass(kind, Action) else 'GET'}")
    try:
        if issubclass(kind, Action):
            return msgspec.json.decode(request.body, type=kind)
        return msgspec.convert(dict(parse_qsl(request.query, errors="strict")), kind, strict=False)
    except (ValueError, RecursionError) as cause:
        return Refusal(400, f"invalid parameters: {cause}")
