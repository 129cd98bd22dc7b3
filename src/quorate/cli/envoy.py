"""Builds Envoy's start-up configuration. Envoy polls the nodes for instances; no request passes through Quorate."""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, TypeAlias

from quorate.env import Address
from quorate.kernel import hash_key

Json: TypeAlias = dict[str, Any]

# With an underscore, which the name of a service cannot contain.
_NODES: Final = "quorate_nodes"
_LOCAL: Final = "local_program"
# Only requests that no instance has received are repeated.
_RETRY_ON: Final = "connect-failure,refused-stream,reset-before-request"
# Envoy reads the login from this variable, so that it is neither on its command line nor in its configuration.
LOGIN_VARIABLE: Final = "QUORATE_ENVOY_LOGIN"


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
    from quorate.runtime import plain_pem

    with suppress(OSError):  # the configuration may be printed for another machine
        if (plain := plain_pem(Path(path))) != Path(path).read_bytes().replace(b"\r\n", b"\n"):
            variable = f"QUORATE_ENVOY_PEM_{hash_key(path):X}"
            os.environ[variable] = plain.decode()
            return {"environment_variable": variable}
    return {"filename": path}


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


class Bootstrap:
    """The listeners and clusters of one Envoy.

    Args:
        nodes: HTTP addresses of the nodes.
        tls: Files with certificate, key and authority, for mutual TLS between Envoys; None for plain connections.
    """

    def __init__(self, nodes: Sequence[Address], tls: tuple[str, str, str] | None) -> None:
        self._nodes, self._tls = nodes, tls
        self._listeners: list[Json] = []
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
        kind = "upstreams.http.v3.HttpProtocolOptions"
        options = _extension(kind, explicit_http_config={"http_protocol_options": {}}, http_filters=filters)
        by_name = {f"envoy.extensions.{kind}": options["typed_config"]}
        self._clusters[_NODES]["typed_extension_protocol_options"] = by_name

    def route_by_path(self, address: Address, services: dict[str, str]) -> None:
        """Listen, and send each request to the service with the longest matching prefix of its path."""
        routes = [self._route(prefix, services[prefix]) for prefix in sorted(services, key=len, reverse=True)]
        self._listen(address, {"*": routes})

    def route_by_host(self, address: Address, services: Sequence[str]) -> None:
        """Listen, and send each request to the service that its Host header names."""
        self._listen(address, {name: [self._route("/", name)] for name in services})

    def forward(self, address: Address, program: Address) -> None:
        """Listen for other Envoys, and send all requests to the local program."""
        self._clusters[_LOCAL] = _fixed_cluster(_LOCAL, [program])
        routes = [{"match": {"prefix": "/"}, "route": {"cluster": _LOCAL}}]
        self._listen(address, {"*": routes}, **_security("Downstream", self._tls, [], require_client_certificate=True))

    def to_json(self) -> Json:
        """Return the configuration."""
        resources = {"listeners": self._listeners, "clusters": list(self._clusters.values())}
        return {"node": {"id": "quorate", "cluster": "quorate"}, "static_resources": resources}

    def _listen(self, address: Address, routes: dict[str, list[Json]], **chain: object) -> None:
        hosts = [{"name": host, "domains": [host], "routes": found} for host, found in routes.items()]
        manager = _extension(
            "filters.network.http_connection_manager.v3.HttpConnectionManager",
            stat_prefix=f"port_{address.port}",
            route_config={"virtual_hosts": hosts, "ignore_port_in_host_matching": True},
            http_filters=[_extension("filters.http.router.v3.Router")],
            use_remote_address=True,
            normalize_path=True,
            request_headers_timeout="10s",
        )
        chains = [{"filters": [manager], **chain}]
        # With port reuse, a second Envoy on the same address would silently get half of the connections.
        self._listeners.append({"address": _socket(address), "enable_reuse_port": False, "filter_chains": chains})

    def _route(self, prefix: str, service: str) -> Json:
        source = {"api_type": "REST", "transport_api_version": "V3", "cluster_names": [_NODES], "refresh_delay": "0.5s"}
        self._clusters[service] = {
            "name": service,
            "type": "EDS",
            "eds_cluster_config": {"eds_config": {"resource_api_version": "V3", "api_config_source": source}},
            "connect_timeout": "2s",
            "lb_policy": "LEAST_REQUEST",
            "outlier_detection": {"interval": "1s", "base_ejection_time": "1s", "max_ejection_percent": 50},
            "circuit_breakers": {"thresholds": [{"retry_budget": {"min_retry_concurrency": 10}}]},
            **_security("Upstream", self._tls, [service], sni=service),
        }
        retries = {
            "retry_on": _RETRY_ON,
            "num_retries": 2,
            "retry_host_predicate": [_extension("retry.host.previous_hosts.v3.PreviousHostsPredicate")],
            "host_selection_retry_max_attempts": 10,
        }
        match = {"path_separated_prefix": prefix.rstrip("/")} if prefix.rstrip("/") else {"prefix": "/"}
        return {"match": match, "route": {"cluster": service, "retry_policy": retries}}
