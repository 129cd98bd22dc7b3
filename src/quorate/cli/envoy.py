"""Builds Envoy's start-up configuration. Envoy polls the nodes for instances; no request passes through Quorate.

docs/services/discovery.md states what these settings, and the defaults that remain, mean for a service.

Requests pass in this way:

- A prefix matches whole segments and is not removed. `Host` arrives unchanged. The gateway resolves `.` and `..` first,
  but passes `//` and `%2F` unchanged.
- Headers may have 60 KiB and 1,000 lines, and their names arrive in lower case. Unknown methods get 400.
"""

import os
import ssl
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeAlias
from urllib.parse import urlsplit

from quorate.base.env import Address
from quorate.cli.envoy_entrance import KEYS_CLUSTER, Entrance
from quorate.kernel import hash_key
from quorate.kernel.errors import UsageError

Json: TypeAlias = dict[str, Any]

# With an underscore, which the name of a service cannot contain.
_NODES: Final = "quorate_nodes"
FILES: Final = "uploaded_files"
_LOCAL: Final = "local_program"
# Only requests that no instance has received are repeated.
_RETRY_ON: Final = "connect-failure,refused-stream,reset-before-request"
# Envoy reads the login from this variable, so that it is neither on its command line nor in its configuration.
LOGIN_VARIABLE: Final = "QUORATE_ENVOY_LOGIN"
INBOUND: Final = "inbound"
"""In Envoy's statistics, the name of the listener for other machines."""
# Envoy's default is 100.
_HEADER_COUNT_MAX: Final = 1_000
# Envoy's default is 1,024. Every WebSocket and every stream counts.
_CAPACITY: Final = dict.fromkeys(("max_connections", "max_pending_requests", "max_requests"), 1_000_000)
_HTTP_1: Final = {"enable_trailers": True}
# A service may decode these, and so leave a public prefix: /static/..%2Fadmin, /static/..;/admin.
_AMBIGUOUS_PATH: Final = r"(?i)[^?]*(%2f|%5c|%2e|%25|\\|\.\.).*"


def _extension(kind: str, **fields: object) -> Json:
    return {"name": kind, "typed_config": {"@type": f"type.googleapis.com/envoy.extensions.{kind}", **fields}}


def _socket(address: Address) -> Json:
    return {"socket_address": {"address": address.host, "port_value": address.port}}


def _fixed_cluster(name: str, addresses: Sequence[Address]) -> Json:
    endpoints = [{"endpoint": {"address": _socket(address)}} for address in addresses]
    assignment = {"cluster_name": name, "endpoints": [{"lb_endpoints": endpoints}]}
    return {"name": name, "type": "STRICT_DNS", "dns_lookup_family": "V4_PREFERRED", "load_assignment": assignment}


def _pem_source(path: str) -> Json:
    """Name a PEM file for Envoy. One that Envoy would misread is converted, and passed in an environment variable."""
    from quorate.base.runtime import plain_pem

    with suppress(OSError):  # the configuration may be printed for another machine
        if (plain := plain_pem(Path(path))) != Path(path).read_bytes().replace(b"\r\n", b"\n"):
            variable = f"QUORATE_ENVOY_PEM_{hash_key(path):X}"
            os.environ[variable] = plain.decode(errors="replace")  # only a comment can have other bytes
            return {"environment_variable": variable}
    return {"filename": path}


def _protocol(**fields: object) -> Json:
    kind = "upstreams.http.v3.HttpProtocolOptions"
    return {
        "typed_extension_protocol_options": {f"envoy.extensions.{kind}": _extension(kind, **fields)["typed_config"]}
    }


def _security(side: str, files: tuple[str, str, str] | None, names: Sequence[str], **fields: object) -> Json:
    """Return the TLS settings for certificate, key and authority. The other side must have one of the names, if any."""
    if files is None:
        return {}
    certificate, key, authority = map(_pem_source, files)
    matchers = [{"san_type": kind, "matcher": {"exact": name}} for name in names for kind in ("DNS", "IP_ADDRESS")]
    fields["common_tls_context"] = {
        "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
        "tls_certificates": [{"certificate_chain": certificate, "private_key": key}] if files[0] else [],
        "validation_context": {"trusted_ca": authority, "match_typed_subject_alt_names": matchers},
    }
    return {"transport_socket": _extension(f"transport_sockets.tls.v3.{side}TlsContext", **fields)}


def _for_clients(certificate: str, key: str) -> Json:
    """Return the TLS settings of a listener for browsers and other clients without certificates."""
    context = {
        "tls_params": {"tls_minimum_protocol_version": "TLSv1_2"},
        "tls_certificates": [{"certificate_chain": _pem_source(certificate), "private_key": _pem_source(key)}],
        "alpn_protocols": ["h2", "http/1.1"],
    }
    socket = _extension("transport_sockets.tls.v3.DownstreamTlsContext", common_tls_context=context)
    return {"transport_socket": socket, "transport_socket_connect_timeout": "10s"}


def _keys_cluster(url: str) -> Json:
    """Return the server with the keys of a login. Its certificate is checked with the authorities of the system."""
    try:
        address = Address((parts := urlsplit(url)).hostname or "", parts.port or 443)
    except ValueError as cause:
        raise UsageError(f"--jwks is not a valid URL: {cause}") from cause
    if not (authorities := ssl.get_default_verify_paths().cafile):
        raise UsageError("this system has no file of trusted authorities for --jwks; name one in SSL_CERT_FILE")
    security = _security("Upstream", ("", "", authorities), [address.host], sni=address.host)
    return _fixed_cluster(KEYS_CLUSTER, [address]) | security


def _without_login(route: Json, login_filter: str) -> Json:
    plain = {"name": ":path", "string_match": {"safe_regex": {"regex": _AMBIGUOUS_PATH}}, "invert_match": True}
    off = {"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "disabled": True}
    return route | {"match": route["match"] | {"headers": [plain]}, "typed_per_filter_config": {login_filter: off}}


def _contains(prefix: str, path: str) -> bool:
    return f"{path.rstrip('/')}/".startswith(f"{prefix.rstrip('/')}/")


class Bootstrap:
    """The listeners and clusters of one Envoy.

    Args:
        nodes: HTTP addresses of the nodes.
        tls: Files with certificate, key and authority, for mutual TLS between Envoys; None for plain connections.
    """

    def __init__(self, nodes: Sequence[Address], tls: tuple[str, str, str] | None) -> None:
        self._nodes, self._tls = nodes, tls
        self._listeners: list[Json] = []
        # Where the gateway's own server for the routes to FILES listens.
        self.files_socket = ""
        # The settings of the routers that call services.
        self._routers: list[Json] = []
        # A node that is cut off answers from an old state, so prefer those that know a leader.
        check = {
            "timeout": "1s",
            "interval": "1s",
            "no_traffic_interval": "1s",
            "http_health_check": {"path": "/ready"},
        }
        checks = [{**check, "healthy_threshold": 1, "unhealthy_threshold": 1}]
        self._clusters = {_NODES: {**_fixed_cluster(_NODES, nodes), "health_checks": checks}}

    def use_tls_to_nodes(self, certificate: str, key: str, authority: str) -> None:
        """Check the certificates of the nodes. Envoy's certificate and its key may be empty."""
        hosts = [node.host for node in self._nodes]
        self._clusters[_NODES] |= _security("Upstream", (certificate, key, authority), hosts)

    def log_in_to_nodes(self) -> None:
        """Send the `user:password` in `LOGIN_VARIABLE` to the nodes."""
        header = {"key": "Authorization", "value": f"Bearer %ENVIRONMENT({LOGIN_VARIABLE})%"}
        mutations = {"request_mutations": [{"append": {"header": header}}]}
        filters = [
            _extension("filters.http.header_mutation.v3.HeaderMutation", mutations=mutations),
            _extension("filters.http.upstream_codec.v3.UpstreamCodec"),
        ]
        self._clusters[_NODES] |= _protocol(explicit_http_config={"http_protocol_options": {}}, http_filters=filters)

    def route_by_path(self, address: Address, services: dict[str, str], entrance: Entrance, proxy_count: int) -> None:
        """Listen, and send each request to the service with the longest matching prefix of its path.

        `proxy_count` proxies stand before this Envoy. If there are any, their X-Forwarded-Proto is believed.
        """
        routes = []
        for prefix in sorted(dict.fromkeys([*services, *entrance.public]), key=len, reverse=True):
            if not (owner := max((one for one in services if _contains(one, prefix)), key=len, default="")):
                raise UsageError(f"no route leads to --public {prefix}; the routes are {', '.join(services)}")
            found = self._to_service(prefix, services[owner])
            # A longer route below a public prefix is not public unless it is named too.
            if prefix.rstrip("/") in [one.rstrip("/") for one in entrance.public]:
                routes += [_without_login(route, entrance.login_filter) for route in found]
            routes += found
        if entrance.jwks.startswith("https://"):
            self._clusters[KEYS_CLUSTER] = _keys_cluster(entrance.jwks)
        chain = _for_clients(*entrance.tls) if entrance.tls else {}
        filters = [_extension(kind, **fields) for kind, fields in entrance.filters()]
        # Without `normalize_path`, /public/../private would reach the service of /public.
        more = {"xff_num_trusted_hops": proxy_count, "normalize_path": True}
        self._routers.append(self._listen(address, INBOUND, {"*": routes}, chain, *filters, **more))

    def route_by_host(self, address: Address, services: Sequence[str]) -> None:
        """Listen, and send each request to the service that its Host header names."""
        hosts = {name: self._to_service("/", name) for name in services}
        for routes in hosts.values():
            # Clients of gRPC and WebSockets ask a proxy for a tunnel.
            tunnel = routes[-1]["route"] | {"upgrade_configs": [{"upgrade_type": "CONNECT", "connect_config": {}}]}
            routes.append({"match": {"connect_matcher": {}}, "route": tunnel})
        self._routers.append(self._listen(address, "outbound", hosts, {}, skip_xff_append=True))

    def forward(self, address: Address, program: Address) -> None:
        """Listen for other Envoys, and send all requests to the local program, as if it had been called directly."""
        routes = self._routes({"prefix": "/"}, _fixed_cluster(_LOCAL, [program]), {})
        security = _security("Downstream", self._tls, [], require_client_certificate=True)
        self._listen(address, INBOUND, {"*": routes}, security, xff_num_trusted_hops=1, skip_xff_append=True)

    def log_attempts(self, path: str, line_format: str, interval_s: float) -> None:
        """Write a line to a file when an attempt to call a service ends, and at intervals until then."""
        text = {"text_format_source": {"inline_string": line_format}}
        for router in self._routers:
            router["upstream_log"] = [_extension("access_loggers.file.v3.FileAccessLog", path=path, log_format=text)]
            router["upstream_log_options"] = {"upstream_log_flush_interval": f"{interval_s:.3f}s"}

    def to_json(self) -> Json:
        """Return the configuration."""
        resources = {"listeners": self._listeners, "clusters": list(self._clusters.values())}
        return {"node": {"id": "quorate", "cluster": "quorate"}, "static_resources": resources}

    def _listen(
        self, address: Address, side: str, routes: dict[str, list[Json]], chain: Json, *filters: Json, **more: object
    ) -> Json:
        """Add a listener, and return the settings of its router."""
        router = _extension("filters.http.router.v3.Router", suppress_envoy_headers=True)
        hosts = [{"name": host, "domains": [host], "routes": found} for host, found in routes.items()]
        http_1 = {
            "accept_http_10": True,
            "default_host_for_http_10": "localhost",
            # Apache's HttpClient offers an upgrade to TLS with ordinary requests, which Envoy would refuse.
            "ignore_http_11_upgrade": [{"prefix": "TLS/", "ignore_case": True}],
        }
        manager = _extension(
            "filters.network.http_connection_manager.v3.HttpConnectionManager",
            stat_prefix=side,
            route_config={"virtual_hosts": hosts, "ignore_port_in_host_matching": True},
            http_filters=[*filters, router],
            use_remote_address=True,
            request_headers_timeout="10s",
            stream_idle_timeout="3600s",
            upgrade_configs=[{"upgrade_type": "websocket"}],
            http_protocol_options=_HTTP_1 | http_1,
            common_http_protocol_options={"max_headers_count": _HEADER_COUNT_MAX},
            server_header_transformation="PASS_THROUGH",
            **more,
        )
        listener = {
            "address": _socket(address),
            "traffic_direction": side.upper(),
            # With port reuse, a second Envoy on the same address would silently get half of the connections.
            "enable_reuse_port": False,
            "filter_chains": [{"filters": [manager], **chain}],
        }
        self._listeners.append(listener)
        settings: Json = router["typed_config"]
        return settings

    def _to_service(self, prefix: str, service: str) -> list[Json]:
        match = {"path_separated_prefix": prefix.rstrip("/")} if prefix.rstrip("/") else {"prefix": "/"}
        if service == FILES:
            endpoints = [{"lb_endpoints": [{"endpoint": {"address": {"pipe": {"path": self.files_socket}}}}]}]
            assignment = {"cluster_name": FILES, "endpoints": endpoints}
            return self._routes(match, {"name": FILES, "load_assignment": assignment}, {})
        source = {"api_type": "REST", "transport_api_version": "V3", "cluster_names": [_NODES], "refresh_delay": "0.5s"}
        discovery = {"service_name": service, "eds_config": {"resource_api_version": "V3", "api_config_source": source}}
        ejection = {"interval": "1s", "base_ejection_time": "1s", "max_ejection_time": "30s"}
        cluster = {
            "name": service,
            "type": "EDS",
            "eds_cluster_config": discovery,
            "connect_timeout": "2s",
            "lb_policy": "LEAST_REQUEST",
            # With more than half of the instances ejected, Envoy would panic and ignore all ejections.
            "outlier_detection": {**ejection, "max_ejection_percent": 50},
            **_security("Upstream", self._tls, [service], sni=service),
        }
        retries = {
            "retry_on": _RETRY_ON,
            "num_retries": 2,
            "retry_host_predicate": [_extension("retry.host.previous_hosts.v3.PreviousHostsPredicate")],
            "host_selection_retry_max_attempts": 10,
        }
        return self._routes(match, cluster, {"retry_policy": retries})

    def _routes(self, match: Json, cluster: Json, action: Json) -> list[Json]:
        """Add a cluster twice, and return the routes to it: gRPC needs HTTP/2, which most other servers lack."""
        # A request fails if the server closes an idle connection just then, as gunicorn does after 2 s. Sidecars wait.
        common = {"idle_timeout": "60s" if "transport_socket" in cluster else "1s"}
        limits = {"thresholds": [{**_CAPACITY, "retry_budget": {"min_retry_concurrency": 1_000}}]}
        kinds: list[tuple[str, Json, Json]] = [
            (f"{cluster['name']}_grpc", {"grpc": {}}, {"http2_protocol_options": {}}),
            (cluster["name"], {}, {"http_protocol_options": _HTTP_1}),
        ]
        routes = []
        for name, condition, version in kinds:
            protocol = _protocol(
                explicit_http_config=version,
                common_http_protocol_options={**common, "max_headers_count": _HEADER_COUNT_MAX},
            )
            self._clusters[name] = cluster | protocol | {"name": name, "circuit_breakers": limits}
            # Envoy's default timeout of 15 s includes the whole response, so it would cut downloads and streams.
            routes.append({"match": match | condition, "route": {"cluster": name, "timeout": "0s", **action}})
        return routes
