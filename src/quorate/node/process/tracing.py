"""Turns tracing on for a real node, as `[tracing]` and the OTEL_ variables say."""

import contextlib
import logging
import os
from typing import Final

from quorate.base.env import Env, Tracer
from quorate.kernel.errors import ConfigError
from quorate.node.server import Config

log = logging.getLogger("quorate.tracing")

_DEFAULT_SAMPLE: Final = 0.01


def open_tracer(env: Env, config: Config, stack: contextlib.ExitStack) -> Tracer | None:
    """Return the tracer of a node, if it has a collector. Closing the stack sends the last spans."""
    is_disabled = _variable("SDK_DISABLED") == "true" or "otlp" not in (_variable("TRACES_EXPORTER") or "otlp")
    is_disabled |= _variable("TRACES_SAMPLER") == "always_off"
    if not is_disabled and (config.tracing.endpoint or _exporter_variable("ENDPOINT")):
        try:
            return _open(env, config, stack)
        except ValueError as cause:
            if config.tracing.endpoint:
                raise ConfigError(f"tracing: {cause}") from cause
            # Platforms set these variables for all their programs, so they must not keep a node from starting.
            log.warning("tracing is off: %s", cause)
    return None


def _open(env: Env, config: Config, stack: contextlib.ExitStack) -> Tracer:
    settings, protocol = config.tracing, _exporter_variable("PROTOCOL")
    if not settings.endpoint and protocol not in ("", "http/protobuf"):
        raise ValueError(f"OTEL_EXPORTER_OTLP_PROTOCOL must be http/protobuf, got {protocol!r}")
    sample = _sample() if settings.sample is None else _DEFAULT_SAMPLE
    try:
        from quorate.node.process.otlp import Collector
    except ImportError as cause:
        raise ValueError("OpenTelemetry's exporter is missing: install Quorate with the extra 'tracing'") from cause
    url = settings.endpoint.rstrip("/").removesuffix("/v1/traces") + "/v1/traces" if settings.endpoint else None
    collector = Collector(url, {"service.name": "quorate", "service.instance.id": f"{config.cluster}-{config.node}"})
    tracer = Tracer(env, collector.add, sample)
    collector.on_lost = tracer.count_lost
    stack.callback(collector.close)
    stack.callback(tracer.expire, 0)
    return tracer


def _sample() -> float:
    sampler, ratio = _variable("TRACES_SAMPLER"), _variable("TRACES_SAMPLER_ARG") or "1"
    shares = {"": str(_DEFAULT_SAMPLE), "always_on": "1", "always_off": "0", "traceidratio": ratio}
    with contextlib.suppress(KeyError, ValueError):
        if 0 <= (share := float(shares[sampler.removeprefix("parentbased_")])) <= 1:
            return share
    raise ValueError(
        f"OTEL_TRACES_SAMPLER must be always_on, always_off or traceidratio from 0 to 1, got {sampler!r} with {ratio}"
    )


def _variable(name: str) -> str:
    return os.environ.get(f"OTEL_{name}", "").strip().lower()


def _exporter_variable(name: str) -> str:
    return _variable(f"EXPORTER_OTLP_TRACES_{name}") or _variable(f"EXPORTER_OTLP_{name}")
