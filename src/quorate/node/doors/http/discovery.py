"""The service registry as JSON: plain, for Prometheus's `http_sd`, and for Envoy's endpoint discovery over REST."""

from typing import Final

import msgspec
from xxhash import xxh3_64_hexdigest

from quorate.base.common.instances import Instance, InstanceList
from quorate.node.doors.http.request import ENVOY_PATH, HttpRequest

PATHS: Final = ("/services", "/prometheus", ENVOY_PATH)
_ASSIGNMENT: Final = "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment"
_NAME_COUNT_MAX: Final = 1_000


class _DiscoveryRequest(msgspec.Struct):
    resource_names: list[str] = []


def discover(catalog: InstanceList, request: HttpRequest) -> tuple[int, object]:
    """Return status and content of the response."""
    if not catalog.loaded.is_set():
        # After an error, Envoy and Prometheus keep the instances that they know. After an empty list they do not.
        return 503, {"error": "this node has not reached the cluster since it started"}
    match request.path.split("/")[1:]:
        case ["services"]:
            return 200, {name: list(instances.values()) for name, instances in catalog.services.items()}
        case ["services", name]:
            return 200, catalog.usable(name)
        case ["prometheus"]:
            return 200, [_target(name, one) for name, found in catalog.services.items() for one in found.values()]
        case ["prometheus", name]:
            return 200, [_target(name, one) for one in catalog.services.get(name, {}).values()]
        case _ if request.path == ENVOY_PATH:
            return _endpoints(catalog, request.body)
    return 404, {"error": "not found; available: /services[/NAME] and /prometheus[/NAME]"}


def _target(service: str, instance: Instance) -> object:
    labels = {"service": service, "id": instance.id, "zone": instance.zone, "health": instance.health}
    labels |= {f"meta_{key}": value for key, value in instance.meta.items()}
    return {"targets": [instance.address], "labels": {f"__meta_quorate_{key}": text for key, text in labels.items()}}


def _endpoints(catalog: InstanceList, body: bytes) -> tuple[int, object]:
    try:
        names = dict.fromkeys(msgspec.json.decode(body, type=_DiscoveryRequest).resource_names)
        if len(names) > _NAME_COUNT_MAX:
            raise ValueError(f"at most {_NAME_COUNT_MAX} resource names are allowed, got {len(names)}")
    except (ValueError, RecursionError) as cause:
        return 400, {"error": f"invalid DiscoveryRequest: {cause}"}
    resources = msgspec.json.encode([_assignment(name, catalog.usable(name)) for name in names])
    # The version depends only on the content, so it is the same on every node.
    version = xxh3_64_hexdigest(resources)
    return 200, {"version_info": version, "type_url": _ASSIGNMENT, "resources": msgspec.Raw(resources)}


def _assignment(service: str, instances: tuple[Instance, ...]) -> object:
    zones: dict[str, list[object]] = {}
    for one in instances:
        endpoint = {"address": {"socket_address": {"address": one.host, "port_value": one.port}}}
        zones.setdefault(one.zone, []).append({"endpoint": endpoint, "load_balancing_weight": one.weight})
    localities = [{"locality": {"zone": zone}, "lb_endpoints": endpoints} for zone, endpoints in zones.items()]
    return {"@type": _ASSIGNMENT, "cluster_name": service, "endpoints": localities}
