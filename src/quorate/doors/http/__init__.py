"""The HTTP port: health, readiness, status and metrics of a node, for load balancers, operators and Prometheus."""

from quorate.doors.http.framing import BoundedHttp
from quorate.doors.http.health import health_findings, probe
from quorate.doors.http.metrics import render_metrics
from quorate.doors.http.overview import REQUEST_KINDS, GroupRow, LogEvent, Overview, RangeRow, Sample
from quorate.doors.http.request import APPLICATION_PATH, HttpRequest, Refusal, RequestReader
from quorate.doors.http.server import APPLICATION_TIMEOUT_S, HttpConfig, HttpServer
from quorate.kernel.deprecation import keep_old_names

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
    "health_findings",
    "probe",
    "render_metrics",
]

keep_old_names(__name__)
