"""Waits until the nodes of `quorate up` serve. A slow disk or machine is reported, and does not stop the cluster."""

import http.client
import json
import subprocess
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from quorate.base.common.backend import PostgresqlInfo
from quorate.base.runtime import client_context
from quorate.kernel.errors import StorageError
from quorate.node.process.migration import is_converting
from quorate.node.server import Config
from quorate.postgresql.record import MEMBER_COUNT_MAX

# After the first time, a cluster that serves is good enough. After the second, one that does not has failed.
_HEALTHY_WAIT_S: Final = 30
_SERVING_WAIT_S: Final = 300
_ANSWER_WAIT_S: Final = 10


class LocalNode(NamedTuple):
    """A node whose process has been started."""

    config: Config
    process: subprocess.Popen[bytes]
    log: Path


def wait_until_serving(nodes: list[LocalNode], warn: Callable[[str], object]) -> None:
    """Return when all nodes are healthy, or later when a leader has a quorum.

    Raises:
        StorageError: a node has exited, or the cluster has found no leader.
    """
    began, has_warned = time.monotonic(), False
    while problems := [problem for node in nodes if (problem := _problem_of(node))]:
        if any(is_converting(Path(node.config.data)) for node in nodes):  # this takes longer with more data
            began = time.monotonic()
        waited_s, report = time.monotonic() - began, "\n".join(problems)
        if waited_s > _HEALTHY_WAIT_S:
            if any(_is_leading(node.config) for node in nodes):
                warn(f"The cluster serves, but {report}")
                return
            if waited_s > _SERVING_WAIT_S:
                raise StorageError(f"the cluster has no leader after {_SERVING_WAIT_S} s: {report}")
            if not has_warned:
                has_warned = True
                warn(f"Still waiting, because {report}")
        time.sleep(0.1)


def wait_for_postgresql(nodes: list[LocalNode], warn: Callable[[str], object]) -> None:
    """Return when PostgreSQL serves and could fail over, or later when it serves at all. Raise StorageError."""
    nodes = [node for node in nodes if node.config.postgresql.listen]
    began, has_warned = time.monotonic(), False
    while nodes:
        infos = [_postgresql_of(node) for node in nodes]
        serving = [info for info in infos if info.is_serving and info.activity == "primary"]
        member_count = min(len(nodes), MEMBER_COUNT_MAX)
        is_whole = any(len(info.members) == len(info.lag_bytes) + 1 == member_count for info in serving)
        if is_whole and all(info.is_listening for info in infos):
            return
        waited_s = time.monotonic() - began
        problems = (problem.text for info in infos for problem in info.problems if not problem.is_note)
        report = "; ".join(dict.fromkeys(problems)) or "PostgreSQL is starting"
        if waited_s > _HEALTHY_WAIT_S and serving:
            warn(f"PostgreSQL serves, but: {report}")
            return
        if waited_s > _SERVING_WAIT_S:
            warn(f"The cluster runs, but PostgreSQL does not serve after {_SERVING_WAIT_S} s: {report}")
            return
        if waited_s > _HEALTHY_WAIT_S and not has_warned:
            has_warned = True
            warn(f"Still waiting: {report}")
        time.sleep(0.2)


def _postgresql_of(node: LocalNode) -> PostgresqlInfo:
    _require_running(node)
    is_fine, text = _ask(node.config, "/status", token=node.config.http_password)
    found = json.loads(text)["node"]["postgresql"] if is_fine else None
    return msgspec.convert(found or {}, PostgresqlInfo, str_keys=True)


def _require_running(node: LocalNode) -> None:
    if node.process.poll() is not None:
        lines = node.log.read_text(errors="replace").strip().splitlines()
        raise StorageError(f"node {node.config.node} did not start: {lines[-1] if lines else 'no output'}")


def _problem_of(node: LocalNode) -> str | None:
    _require_running(node)
    is_fine, text = _ask(node.config, "/health")
    return None if is_fine else f"node {node.config.node} is not healthy: {text}; see {node.log}"


def _is_leading(config: Config) -> bool:
    is_fine, text = _ask(config, "/status", token=config.http_password)
    if not is_fine:
        return False
    status = json.loads(text)["node"]
    return status["role"] == "leader" and not status["lacks_quorum"]


def _ask(config: Config, path: str, token: str = "") -> tuple[bool, str]:
    """Return whether a request succeeded, and the answer. Unlike urllib, this ignores the proxies of the machine."""
    connection = http.client.HTTPConnection(config.listen.http, timeout=_ANSWER_WAIT_S)
    if config.tls.http:
        tls = client_context(*config.tls.files)
        connection = http.client.HTTPSConnection(config.listen.http, timeout=_ANSWER_WAIT_S, context=tls)
    try:
        with closing(connection):
            connection.request("GET", path, headers={"Authorization": f"Bearer {token}".encode()} if token else {})
            answer = connection.getresponse()
            return answer.status == 200, answer.read().decode(errors="replace").strip()
    except OSError, http.client.HTTPException:
        return False, "it does not answer"
