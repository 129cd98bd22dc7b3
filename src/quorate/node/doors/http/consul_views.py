"""The registry in the shapes of Consul's catalog and health API. A Consul node is the IP address of some instances."""

from typing import Final, NamedTuple, TypeAlias

from quorate.base.common.instances import Instance, InstanceList

DATACENTER: Final = "dc1"
LISTS: Final = ("agent/self", "catalog/datacenters", "catalog/nodes", "catalog/services")
OF_SERVICE: Final = ("catalog/service", "health/service", "health/checks")
OF_NODE: Final = ("catalog/node", "catalog/node-services", "health/node")
NAMED: Final = (*OF_SERVICE, *OF_NODE, "health/state")

_Json: TypeAlias = dict[str, object]


class Selection(NamedTuple):
    """What a request asks for. The name and the tags are in lower case, because Consul ignores their case."""

    endpoint: str
    name: str
    tags: frozenset[str]
    only_passing: bool


class _Listed(NamedTuple):
    service: str
    instance: Instance
    # "passing" if it should get calls, else "critical". Never "warning", which some clients call and others do not.
    status: str

    @property
    def id(self) -> str:
        return f"{self.service}:{self.instance.id}"  # Consul's ids are unique on a node, and ours in a service

    @property
    def tags(self) -> list[str]:
        texts = [text for key, text in sorted(self.instance.meta.items()) if key.startswith("tag_")]
        return [text.replace("{weight}", str(self.instance.weight)) for text in texts]


def view(catalog: InstanceList, selection: Selection) -> object:
    """Return the content of the response. It depends only on the registry, so it is the same on every node."""
    if selection.endpoint == "agent/self":  # Prometheus asks for the datacenter here
        return {"Config": {"Datacenter": DATACENTER}}
    if selection.endpoint == "catalog/datacenters":
        return [DATACENTER]
    found = _select(catalog, selection)
    content: object
    match selection.endpoint:
        case "catalog/nodes":
            content = [_node(host) for host in sorted({one.instance.host for one in found})]
        case "catalog/services":
            tags: dict[str, set[str]] = {}
            for one in found:
                tags.setdefault(one.service, set()).update(one.tags)
            content = {service: sorted(texts) for service, texts in tags.items()}
        case "catalog/service":
            content = [_catalog_entry(one) for one in found]
        case "catalog/node" if found:
            content = {"Node": _node(selection.name), "Services": {one.id: _service(one) for one in found}}
        case "catalog/node":
            content = None
        case "catalog/node-services" if found:
            content = {"Node": _node(selection.name), "Services": [_service(one) for one in found]}
        case "catalog/node-services":
            content = {"Node": None, "Services": None}
        case "health/service":
            content = [
                {"Node": _node(one.instance.host), "Service": _service(one), "Checks": [_check(one)]} for one in found
            ]
        case _:
            content = [_check(one) for one in found]
    return content


def _select(catalog: InstanceList, selection: Selection) -> list[_Listed]:
    endpoint, name, tags, only_passing = selection
    found = []
    for service in [name] if endpoint in OF_SERVICE else sorted(catalog.services):
        usable = {one.id: one for one in catalog.usable(service)}  # these have the weights of a release
        for instance in catalog.services.get(service, {}).values():
            if endpoint in OF_NODE and instance.host != name:
                continue
            if instance.id in usable:
                found.append(_Listed(service, usable[instance.id], "passing"))
            elif not only_passing:
                found.append(_Listed(service, instance, "critical"))
    if endpoint == "health/state":
        found = [one for one in found if name in ("any", one.status)]
    if tags:
        found = [one for one in found if tags <= {tag.lower() for tag in one.tags}]
    return sorted(found, key=lambda one: (one.instance.host, one.id))


def _node(host: str) -> _Json:
    return {"ID": "", "Node": host, "Address": host, "Datacenter": DATACENTER, "TaggedAddresses": None, "Meta": None}


def _service(one: _Listed) -> _Json:
    meta = one.instance.meta
    if one.instance.zone:
        meta = {"zone": one.instance.zone} | meta
    return {
        "ID": one.id,
        "Service": one.service,
        "Tags": one.tags,
        "Address": one.instance.host,
        "Meta": meta,
        "Port": one.instance.port,
        "Weights": {"Passing": one.instance.weight, "Warning": 1},
        "EnableTagOverride": False,
        "Proxy": {"MeshGateway": {}, "Expose": {}},
        "Connect": {},
    }


def _catalog_entry(one: _Listed) -> _Json:
    entry = _node(one.instance.host) | {f"Service{key}": value for key, value in _service(one).items()}
    entry["NodeMeta"] = entry.pop("Meta")
    entry["ServiceName"] = entry.pop("ServiceService")
    entry["ServiceKind"] = ""
    return entry


def _check(one: _Listed) -> _Json:
    # Traefik watches only the names of services and the checks. With the address here, it notices a new port too.
    output = f"{one.instance.address} is {one.instance.health}"
    if one.status == "critical" and one.instance.health == "healthy":
        output += ", but a release gives its version no calls"
    return {
        "Node": one.instance.host,
        "CheckID": f"service:{one.id}",
        "Name": f"Service '{one.service}' check",
        "Status": one.status,
        "Notes": "",
        "Output": output,
        "ServiceID": one.id,
        "ServiceName": one.service,
        "ServiceTags": one.tags,
        "Type": "",
        "Definition": {},
    }
