"""The interfaces through which a node reaches time, disk and network, with their guarantees."""

from quorate.base.env.background import Background, SupervisedClock, restarted
from quorate.base.env.clock import Clock, Timer
from quorate.base.env.connecting import ConnectionAttempt, Step, look_up_any
from quorate.base.env.disk import Disk, File
from quorate.base.env.env import Env
from quorate.base.env.network import Address, Endpoint, Listener, Network, Streams, parse_address
from quorate.base.env.trace_context import TraceContext
from quorate.base.env.tracer import Span, Tracer, error_type

__all__ = [
    "Address",
    "Background",
    "Clock",
    "ConnectionAttempt",
    "Disk",
    "Endpoint",
    "Env",
    "File",
    "Listener",
    "Network",
    "Span",
    "Step",
    "Streams",
    "SupervisedClock",
    "Timer",
    "TraceContext",
    "Tracer",
    "error_type",
    "look_up_any",
    "parse_address",
    "restarted",
]
