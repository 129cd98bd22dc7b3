"""The one list of problems: what each means for the site, and how those of several nodes are joined.

`quorate status`, the console, the metrics and the webhook all show this list. `node/server/problems.py` finds them.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from quorate.base.common.backend import Problem
from quorate.base.common.releases import ROLLBACK_FORMAT, why_too_old
from quorate.version import __version__


class Meaning(NamedTuple):
    """Of an alert."""

    effect: str
    # "page", "ticket" or "info".
    severity: str = "ticket"
    # How long the problem must last before the webhook is called.
    wait_s: int = 60


def _page(effect: str) -> Meaning:
    return Meaning(effect, "page", 30)


OTHER_ALERT: Final = "QuorateProblem"
"""The name under which problems without a rule are counted and told."""
_OF_UPGRADE_S: Final = 7_200
_OF_LOAD_S: Final = 600
_FAILING_OVER: Final = "the site works, but a failover may be slow or impossible"
MEANINGS: Final = {
    "NoLeader": _page("this node serves no writes; without a majority elsewhere, the site has stopped"),
    "MajorityDown": _page("if those nodes are down, writes have stopped"),
    "FastErrorBurn": _page("users get errors now"),
    "DiskFull": _page("writes that add data fail while most nodes are full"),
    "HistorySplit": _page("some acknowledged writes will be lost; a person must choose the history"),
    "CertificateCritical": _page("the site works until it expires; then connections fail"),
    "RevocationListExpiring": _page("the site works until it expires; then connections fail"),
    "ArchiveBehind": _page("the site works, but a restore would lose the writes since then, and a gap is near"),
    "PostgresqlDown": _page("the application cannot commit"),
    "PostgresqlDiskShort": _page("writes to PostgreSQL stop unless another node with room is the primary"),
    "PostgresqlWraparound": _page("writes go on, but will stop unless a vacuum ends"),
    "PostgresqlSlotLost": _page("its consumer misses changes"),
    "ScrapeFailed": Meaning("those nodes are not checked, and may be down"),
    "SlowErrorBurn": Meaning("some users get errors"),
    "PeerUnreachable": Meaning("writes go on while a majority is connected"),
    "DiskShort": Meaning("writes go on until the disk is full"),
    "DataDamaged": Meaning("the site works from the other copies, with less reserve"),
    "BackgroundFailure": Meaning("some upkeep of this node is not done"),
    "ClockWrong": Meaning("expiries, schedules and the dates of backups may be wrong"),
    "LeaderFlapping": Meaning("requests pause at each change"),
    "SlowRequests": Meaning("users wait", wait_s=_OF_LOAD_S),
    "SlowDisk": Meaning("writes may be slow", wait_s=_OF_LOAD_S),
    "ApplyLag": Meaning("requests to this node are slow", wait_s=_OF_LOAD_S),
    "ReplicaBehind": Meaning(_FAILING_OVER, wait_s=_OF_LOAD_S),
    "QueueUnattended": Meaning("those jobs wait until a worker starts", wait_s=300),
    "MixedVersions": Meaning("the site works, without the new features", wait_s=_OF_UPGRADE_S),
    "AccessDenied": Meaning("a client has a wrong login, or someone guesses"),
    "LoginsDiffer": Meaning("clients may be treated differently on this node", wait_s=_OF_LOAD_S),
    "TrailIncomplete": Meaning("the site works, but an audit would miss those events"),
    "CertificateExpiring": Meaning("the site works until it expires"),
    "QuotaNearlyUsed": Meaning("at the limit, that tenant's writes are refused"),
    "ConnectionsNearlyUsed": Meaning("at the limit, new clients are refused"),
    "ReloadFailed": Meaning("the node runs with its former files, and may not start again"),
    "BackupForked": Meaning("the site works, but a restore may need a choice between two histories"),
    "BackupStale": Meaning("the site works, but a restore may fail or lose recent writes"),
    "RestoreUntested": Meaning("the site works, but nothing shows that it can be restored"),
    "RunsPaused": Meaning("those runs do not go on by themselves"),
    "RunsFailed": Meaning("the work of those runs is not done"),
    "DeadLetters": Meaning("those jobs do not run again by themselves"),
    "WorkUndone": Meaning("that work is kept, but is not done"),
    "TicketsWaiting": Meaning("committed tasks start late"),
    "SqlBlocked": Meaning("requests that need those rows wait"),
    "PostgresqlStandbyBehind": Meaning(_FAILING_OVER, wait_s=300),
    "PostgresqlConnections": Meaning("at the limit, new connections are refused"),
    "PostgresqlLongTransaction": Meaning("the site works, but dead rows pile up"),
    "PostgresqlBlocked": Meaning("requests that need that lock wait"),
    "PostgresqlSlotAtRisk": Meaning("after a failover, its consumer may miss changes", wait_s=_OF_LOAD_S),
    "PostgresqlSlotForgotten": Meaning("the site works, but that WAL takes disk space"),
    "PostgresqlDegraded": Meaning("PostgreSQL has less reserve, or some of it does not work", wait_s=300),
    "UpgradeNotFinalized": Meaning("the site works, and can still return to the former version", "info", _OF_UPGRADE_S),
    "Drill": Meaning("its faults are real", "info", _OF_UPGRADE_S),
    "Restarted": Meaning("the site works", "info", _OF_UPGRADE_S),
}
"""By the name of the rule in `monitoring/alerts.yml`, without "Quorate"."""


class Release(NamedTuple):
    """What one node runs."""

    node: int
    version: str
    format_max: int
    # That of the cluster; None if the node does not know it.
    format: int | None = None


def meaning_of(problem: Problem) -> Meaning:
    """Return that of its alert, with the problem's own effect if it has one."""
    usual = MEANINGS.get(problem.alert.removeprefix("Quorate"), Meaning(""))
    return usual._replace(effect=problem.effect or usual.effect)


def sentence_of(problem: Problem) -> str:
    """Return its text with its effect."""
    effect = meaning_of(problem).effect
    return f"{problem.text}. {effect[0].upper()}{effect[1:]}." if effect else problem.text


def runbook_of(alert: str) -> str:
    """Return the page of the manual, with the section of an alert."""
    return f"docs/operations/runbook.md#{alert.lower()}".removesuffix("#")


def joined(by_node: Iterable[tuple[int, Iterable[Problem]]]) -> list[Problem]:
    """Return each problem once. The text of each names its node, unless it is one of the cluster."""
    found = (
        problem if problem.is_of_cluster else replace(problem, text=f"node {node}: {problem.text}")
        for node, problems in by_node
        for problem in problems
    )
    by_text: Mapping[str, Problem] = {problem.text: problem for problem in found}
    return list(by_text.values())


def of_releases(releases: Sequence[Release]) -> Iterator[Problem]:
    """Yield what is left to do in an upgrade."""
    for release in releases:
        if advice := why_too_old(release.node, release.version, release.format_max):
            yield Problem(advice, "QuorateMixedVersions", effect="that node takes no part")
            return
    formats = [release.format for release in releases if release.format is not None]
    if len({release.version for release in releases}) > 1:
        yield Problem("the nodes run different versions; finish the upgrade", "QuorateMixedVersions")
    elif formats and releases[0].format_max > max(formats):
        is_automatic = max(formats) < ROLLBACK_FORMAT and releases[0].version == __version__
        condition = "all members are up" if is_automatic else "you run `quorate rollout finalize`"
        yield Problem(f"new features are refused until {condition}", "QuorateUpgradeNotFinalized")
