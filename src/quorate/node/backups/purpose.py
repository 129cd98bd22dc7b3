"""What a restored cluster is for."""

from typing import NamedTuple

from quorate.base.common.restored_copies import Origin
from quorate.node.backups.postgresql.archive import Archive
from quorate.node.backups.timeline import Point


class Purpose(NamedTuple):
    """A cluster either replaces production, or is a copy; see `node/server/restored_copy.py`."""

    # The repository that is restored.
    location: str
    is_copy: bool
    holds_jobs: bool
    # Only the first node gets PostgreSQL. The caller copies its folder to the other members before any node starts.
    shares_postgresql: bool = False
    # Those of the clusters that earlier restores have made production. Their customers have numbers too.
    replacements: tuple[Archive, ...] = ()

    def origin(self, point: Point, *, has_stopped_cron: bool = False, has_succession: bool = False) -> Origin:
        """Return the origin of a cluster that is restored to a point."""
        moment = point.moment
        return Origin(
            repository=self.location,
            backup=point.backup.number,
            system_id=moment.system.id if moment else 0,
            version=moment.system.version if moment else 0,
            lsn=moment.lsn if moment else 0,
            time_us=moment.time_us if moment else 0,
            has_stopped_cron=has_stopped_cron,
            has_succession=has_succession,
        )
