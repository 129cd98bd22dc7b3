"""The table [alerts] of a configuration."""

import re
from contextlib import suppress
from string import Template
from typing import Final
from urllib.parse import urlsplit

import msgspec

from quorate.kernel import parse_span
from quorate.kernel.errors import UsageError

BODY_FIELDS: Final = ("text", "status", "cluster", "alert", "severity", "cause", "effect", "runbook")


class Alerts(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[alerts]: [Messages about problems](../operations/alerts.md), the same on all nodes."""

    # The URL that gets a POST when a problem begins or ends. It is a secret, so write "${file:webhook}". "": none.
    webhook: str = ""
    # The body of that request, with $text and other fields. Default: JSON for Slack and Alertmanager's receivers.
    body: str = ""
    # The URL that gets a GET while the cluster has a majority and its PostgreSQL commits; a secret too. "": none.
    heartbeat: str = ""
    # The time between two of those requests.
    heartbeat_every: str = "1m"

    def __post_init__(self) -> None:
        for key in ("webhook", "heartbeat"):
            if (url := getattr(self, key)) and not _is_url(url):  # the message must not quote a secret
                raise ValueError(f"{key} must be a URL with http:// or https://, in ASCII and without spaces")
        template = Template(self.body)
        if not template.is_valid() or set(template.get_identifiers()) - set(BODY_FIELDS):
            raise ValueError(f"body may have only ${', $'.join(BODY_FIELDS)}, and $$ for a dollar sign")
        try:
            if not 5 <= self.heartbeat_s <= 86_400:
                raise ValueError(f'heartbeat_every must be a time from 5s to 1d, got "{self.heartbeat_every}"')
        except UsageError as cause:
            raise ValueError(str(cause)) from None

    def __repr__(self) -> str:
        return "Alerts(…)"

    @property
    def heartbeat_s(self) -> float:
        """The seconds of `heartbeat_every`."""
        return parse_span(self.heartbeat_every, "heartbeat_every")


def _is_url(text: str) -> bool:
    with suppress(ValueError):
        parts = urlsplit(text)
        return bool(re.fullmatch(r"https?://[!-~]+", text) and parts.hostname and parts.port != 0)
    return False
