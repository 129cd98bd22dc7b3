"""Consul's read API for the catalog and for health: its parameters, and blocking queries.

A client sends back the index of its last answer, and waits for another answer. It may send it to a different node, or
to one that has restarted, and nodes have no common count of the registry's changes. So the low bits of an index are a
hash of the answer, and they alone decide whether a query waits. The high bits make the index of a node grow with every
change, as clients expect. They follow the clock, so that it usually grows over a restart too.
"""

import asyncio
import contextlib
import functools
import re
from collections.abc import Callable
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, unquote

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.base.common.instances import InstanceList
from quorate.base.env import Env
from quorate.kernel import SECOND
from quorate.node.doors.http.consul_views import DATACENTER, LISTS, NAMED, Selection, view
from quorate.node.doors.http.request import CONSUL_PATH, HttpRequest, Refusal

WAITING_COUNT_MAX: Final = 1_000
_WAIT_S_MAX: Final = 600.0
_LEADER_WAIT_S: Final = 3.0
_PAUSE_S: Final = 0.1
# With seconds in the high bits, an index fits into the 53 bits of a number in JavaScript.
_HASH_RANGE: Final = 1 << 21
_PARAMETERS: Final = ("dc", "index", "pretty", "stale", "token", "wait")
_FILTERS: Final = {"catalog/service": ("tag",), "health/service": ("passing", "tag")}
_UNITS_S: Final = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3_600.0}
_SPAN: Final = rf"([0-9]{{1,19}}(?:\.[0-9]{{0,19}})?|\.[0-9]{{1,19}})({'|'.join(_UNITS_S)})"
_DEFAULT_WAIT_S: Final = 300.0
_TRUTHS: Final = {"": True, "1": True, "t": True, "true": True, "0": False, "f": False, "false": False}


class ConsulQuery(NamedTuple):
    """A valid request."""

    selection: Selection
    # 0 if it does not block.
    known_index: int
    wait_s: float
    allows_stale: bool
    is_pretty: bool


def read_query(request: HttpRequest) -> ConsulQuery | Refusal:
    """Return what a request asks for. A parameter that would have no effect here is refused."""
    parts = request.path.removeprefix(CONSUL_PATH).split("/", 2)
    endpoint = "/".join(parts[:2])
    name = unquote("".join(parts[2:])).lower()
    if endpoint not in NAMED and (endpoint not in LISTS or name):
        # Not 404, which clients take for a key or a session that does not exist.
        available = ", ".join([*LISTS, *(f"{one}/NAME" for one in NAMED)])
        return Refusal(501, f"{request.path} is not supported; of Consul's API, Quorate answers {available}")
    if endpoint in NAMED and not name:
        return Refusal(400, f"the name is missing: {CONSUL_PATH}{endpoint}/NAME")
    pairs = parse_qsl(request.query, keep_blank_values=True)
    given = dict(reversed(pairs))  # Consul takes the first value
    allowed = (*_PARAMETERS, *_FILTERS.get(endpoint, ()))
    if unknown := sorted(given.keys() - allowed):
        return Refusal(400, f"the parameter {unknown[0]!r} is not supported; {endpoint} takes {', '.join(allowed)}")
    if given.get("dc", "") not in ("", DATACENTER):
        return Refusal(500, f"No path to datacenter {given['dc']!r}; the only one is {DATACENTER}")
    try:
        tags = frozenset(text.lower() for key, text in pairs if key == "tag")
        selection = Selection(endpoint, name, tags, _passing(given.get("passing", "0")))
        return ConsulQuery(
            selection,
            _index(given.get("index", "")),
            _wait_s(given.get("wait", "")),
            "stale" in given,
            "pretty" in given,
        )
    except ValueError as cause:
        return Refusal(400, str(cause))


def _passing(text: str) -> bool:
    if text.lower() not in _TRUTHS:
        raise ValueError(f"passing must be true or false, got {text!r}")
    return _TRUTHS[text.lower()]


def _index(text: str) -> int:
    if not re.fullmatch("[0-9]{0,20}", text):
        raise ValueError(f"index must be the X-Consul-Index of an earlier response, got {text!r}")
    return int(text or 0)


def _wait_s(text: str) -> float:
    if not re.fullmatch(f"0|(?:{_SPAN})*", text):
        raise ValueError(f"wait must be a duration such as 30s or 5m, got {text!r}")
    wait_s = sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(_SPAN, text))
    return min(wait_s or _DEFAULT_WAIT_S, _WAIT_S_MAX)


class ConsulApi:
    """Answers from the node's copy of the registry."""

    def __init__(self, env: Env, catalog: InstanceList, knows_leader: Callable[[], bool]) -> None:
        self._clock = env.clock
        self._catalog = catalog
        self._knows_leader = knows_leader
        self._leader_seen_at = env.clock.now()
        # The high bits of the index, and the version of the catalog to which they belong.
        self._stamp = 0
        self._stamped_version = -1
        # Clients that wait for the same answer share the work after a change.
        self._rendered = functools.lru_cache(8)(self._render)

    async def wait(self, query: ConsulQuery) -> None:
        """Return when the answer is not the one that the client has, or when its time is over."""
        catalog = self._catalog
        if not catalog.loaded.is_set():
            return
        known = self._hash(query)
        if known % _HASH_RANGE != query.known_index % _HASH_RANGE:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(query.wait_s):
                while self._hash(query) == known:
                    await catalog.changed.wait()
                    await asyncio.sleep(_PAUSE_S)  # a burst of changes costs one comparison

    async def answer(self, query: ConsulQuery) -> tuple[bytes, dict[str, str]] | Refusal:
        """Return the body and the headers of the response."""
        if not self._catalog.loaded.is_set():
            # After an error, clients keep the instances that they know. After an empty list they do not.
            return Refusal(503, "this node has not reached the cluster since it started")
        end = self._clock.now() + _LEADER_WAIT_S * SECOND
        while not (knows_leader := self._knows_leader()) and not query.allows_stale:
            if self._clock.now() > end:
                return Refusal(500, "No cluster leader; with ?stale, this node gives its last copy of the registry")
            await asyncio.sleep(5 * _PAUSE_S)  # as in Consul, an election is not an error
        now = self._clock.now()
        if knows_leader:
            self._leader_seen_at = now
        if self._stamped_version != self._catalog.version:
            self._stamped_version = self._catalog.version
            self._stamp = max(self._stamp + 1, self._clock.wall_ns() // SECOND)
        body, digest = self._rendered(query.selection, self._catalog.version)
        if query.is_pretty:
            body = msgspec.json.format(body, indent=4) + b"\n"
        return body, {
            "X-Consul-Index": str(self._stamp * _HASH_RANGE + digest % _HASH_RANGE),
            "X-Consul-KnownLeader": str(knows_leader).lower(),
            "X-Consul-LastContact": str((now - self._leader_seen_at) * 1_000 // SECOND),
            "X-Consul-Effective-Consistency": "stale",
        }

    def _hash(self, query: ConsulQuery) -> int:
        return self._rendered(query.selection, self._catalog.version)[1]

    def _render(self, selection: Selection, _version: int) -> tuple[bytes, int]:
        body = msgspec.json.encode(view(self._catalog, selection))
        return body, xxh3_64_intdigest(body)
