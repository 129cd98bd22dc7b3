"""The HTTP port: health, readiness, status and metrics of a node, for load balancers, operators and Prometheus."""

from quorate.node.doors.http.framing import BoundedHttp
from quorate.node.doors.http.health import effect_of_absence, health_findings, probe, quorum_problem
from quorate.node.doors.http.metrics import render_metrics
from quorate.node.doors.http.overview import REQUEST_KINDS, GroupRow, LogEvent, Overview, RangeRow, Sample
from quorate.node.doors.http.request import APPLICATION_PATH, HttpRequest, Refusal, RequestReader
from quorate.node.doors.http.server import APPLICATION_TIMEOUT_S, HttpConfig, HttpServer

__all__ = [
    "APPLICATION_PATH",
    "APPLICATION_TIMEOUT_S",
    "REQUEST_KINDS",
    "BoundedHttp",
    "GroupRow",
    "HttpConfig",
    "HttpRequest",
    "HttpServer",
    "LogEvent",
    "Overview",
    "RangeRow",
    "Refusal",
    "RequestReader",
    "Sample",
    "effect_of_absence",
    "health_findings",
    "probe",
    "quorum_problem",
    "render_metrics",
]
