"""Tells clients which projects a cluster has, until one of them owns the services without a name.

The login of a project cannot search for the others, so the node does that. A project shows by its queues of tasks.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from quorate.base.common.projects import OWNER_KEY, SERVICE_KINDS, TESTS_PREFIX, UNDECIDED, digest_of_project
from quorate.base.common.queue_messages import HEADER_PREFIX
from quorate.node.server.node import Node
from quorate.node.store import Command, NodeInfo, keys_in_order, prefix_end

_QUEUES: Final = HEADER_PREFIX + b"{"
_SKIPPED: Final = [start.encode() for start in (TESTS_PREFIX, *SERVICE_KINDS)]
_STEP_COUNT_MAX: Final = 200


def describe_projects(node: Node, info: NodeInfo) -> None:
    """Add the digests of the projects, and whether a person must choose the owner."""
    replicas = node.replicas.values()
    owners = {replica.query(Command(0, [b"GETRANGE", OWNER_KEY, b"0", b"100"])) for replica in replicas}
    info.needs_owner = UNDECIDED in owners
    info.projects = []
    if owners <= {b""}:
        names = set()
        for replica in replicas:
            keys_between = partial(keys_in_order, replica.state.spaces[0])
            steps = list(islice(_steps_through_queues(keys_between), _STEP_COUNT_MAX))
            names |= set(steps) - {""}
            if len(steps) == _STEP_COUNT_MAX:  # there may be others
                names |= {":", "::"}
        info.projects = sorted(map(digest_of_project, names))


def _steps_through_queues(keys_between: Callable[[bytes, bytes | None], Iterator[bytes]]) -> Iterator[str]:
    """Yield each project once, and "" for each step that has found none."""
    start: bytes | None = _QUEUES
    while start is not None and (key := next(keys_between(start, prefix_end(_QUEUES)), None)) is not None:
        name = key.removeprefix(_QUEUES)
        project, colon, _ = name.partition(b":")
        if skipped := next(filter(name.startswith, _SKIPPED), b""):
            start = prefix_end(_QUEUES + skipped)
            yield ""
        elif colon:
            start = prefix_end(_QUEUES + project + colon)
            yield project.decode(errors="replace")
        else:
            start = key + b"\0"
            yield ""
