"""The alerts on what will stop a healthy cluster at a known time, size or restart. The rules have the same limits."""

from collections.abc import Iterator, Mapping
from math import inf
from typing import Final

_DAY_S: Final = 86_400
QUOTA_PERCENT: Final = 90


def deadline_alerts(numbers: Mapping[str, float], now_s: float) -> Iterator[tuple[str, str, str]]:
    """Yield the name, severity and text of each alert, given the metrics of a node."""
    day_count = (numbers.get("certificate_expiry_time_seconds", inf) - now_s) / _DAY_S
    if day_count < 2:
        yield "QuorateCertificateCritical", "page", "A certificate expires within two days, or has expired."
    elif day_count < 14:
        yield "QuorateCertificateExpiring", "ticket", f"A certificate expires in {day_count:.0f} days."
    if numbers.get("revocation_list_expiry_time_seconds", inf) - now_s < 2 * _DAY_S:
        yield "QuorateRevocationListExpiring", "page", "A revocation list expires within two days, or has expired."
    if (percent := numbers.get("quota_used_percent", 0)) >= QUOTA_PERCENT:
        yield "QuorateQuotaNearlyUsed", "ticket", f"A quota is used to {percent} %; the log of this node names it."
    if (percent := numbers.get("connections_used_percent", 0)) >= QUOTA_PERCENT:
        yield "QuorateConnectionsNearlyUsed", "ticket", f"A port has {percent} % of the connections that it accepts."
    if numbers.get("config_reload_failed") or numbers.get("tls_reload_failed"):
        yield "QuorateReloadFailed", "ticket", "This node has refused a new configuration or certificate."
