"""The HTTP port: health, readiness, status and metrics of a node, for load balancers, operators and Prometheus."""

from quorate.doors.http.application import Application
from quorate.doors.http.framing import BoundedHttp
from quorate.doors.http.health import probe
from quorate.doors.http.metrics import render_metrics
from quorate.doors.http.overview import REQUEST_KINDS, GroupRow, LogEvent, Overview, RangeRow, Sample
from quorate.doors.http.request import HttpRequest, Refusal, RequestReader
from quorate.doors.http.server import HttpConfig, HttpServer

__all__ = [
    "REQUEST_KINDS",
    "Application",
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
    "probe",
    "render_metrics",
]
