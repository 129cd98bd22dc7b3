"""The table [backups] of a configuration."""

import msgspec

from quorate.kernel import parse_span
from quorate.kernel.errors import UsageError

_CENTURY_S = 100 * 365 * 86_400


class Backups(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[backups]: [Continuous backups](../operations/backups.md) with restore tests, the same on all nodes."""

    # s3://bucket/prefix, or a directory that all nodes share. "": this node takes no backups.
    repository: str = ""
    # How much of the past can be restored.
    keep: str = "7d"
    # The file with the keys that encrypt them, from `quorate init` or `quorate backup key`. "": no encryption.
    key: str = ""
    # The time between two backups. Greater: the data is read less often, but a restore replays more of the log.
    every: str = "6h"
    # The time between two copies of the log, at most a minute. The loss of all nodes loses the writes of this time.
    log_every: str = "10s"
    # The time between two restore tests; "": none.
    test_every: str = "1d"
    # Where a test restores its copy of all data. Default: in the data directory.
    test_directory: str = ""
    # Variables for S3, such as AWS_ENDPOINT_URL, besides those of the node's process: name → value.
    environment: dict[str, str] = {}
    # false: the cluster shall have no backups. Otherwise their lack is a problem of a cluster beyond loopback.
    wanted: bool = True

    def __post_init__(self) -> None:
        if "://" in self.repository and not self.repository.startswith("s3://"):
            raise ValueError(f"repository must be a directory or s3://bucket/prefix, got {self.repository!r}")
        for key in ("keep", "every", "log_every", *["test_every"] * bool(self.test_every)):
            least, most, words = (0.1, 60, "0.1s to 1m") if key == "log_every" else (1, _CENTURY_S, "1s to 100 years")
            try:
                if not least <= self.seconds(key) <= most:
                    raise ValueError(f'{key} must be a time with a unit, from {words}, got "{getattr(self, key)}"')
            except UsageError as cause:
                raise ValueError(str(cause)) from None

    def seconds(self, key: str) -> float:
        """Return one of the times."""
        return parse_span(getattr(self, key), key)
