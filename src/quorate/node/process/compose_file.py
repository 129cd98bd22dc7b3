"""The Compose file with which one host runs its node in a container."""

import json
from collections.abc import Mapping
from typing import Any, Final

from quorate.node.process.lineage import first_location
from quorate.version import __version__

_USUAL_DATA: Final = "/var/lib/quorate"
_TEXT: Final = """\
# Runs node {node} on {host}, from the directory that has its files. See docs/operations/containers.md.
name: quorate-{node}

services:
  node:
    image: quorate:{version}
    pull_policy: never  # remove this if the image is in your registry
    network_mode: host
    restart: unless-stopped
    stop_grace_period: 10m  # a large PostgreSQL writes its pages first
    read_only: true
    tmpfs: [/tmp]
    shm_size: 4gb  # for parallel queries; only what they use takes memory
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ulimits: {{nofile: 16384}}
    environment: {{QUORATE_CONFIG: /etc/quorate/node-{node}.toml}}
    env_file: [{env_file}]
    healthcheck:
      test: [CMD, quorate, cluster, health, "https://127.0.0.1:{http_port}", --check, in-sync]
      interval: 15s
      timeout: 10s
      start_period: 24h  # a new node copies PostgreSQL first
    volumes:
      - .:/etc/quorate:ro
      - notes:/var/cache/quorate
{volumes}
volumes: {{notes: {{}}{data_volume}}}
"""


def compose_text(config: Mapping[str, Any], host: str, s3_file: str) -> str:
    """Return the file for the tables of a node. `s3_file` has the variables for a bucket."""
    backups, mount = config.get("backups", {}), config.get("storage", {}).get("mount", "")
    repository = first_location(backups.get("repository", ""))
    has_volume = config["data"] == _USUAL_DATA and not mount
    # Inside, `mount` is always mounted. But without its volume the data directory is missing, and Compose refuses.
    paths = [] if has_volume else [mount, config["data"]]
    paths += ["" if "://" in repository else repository, backups.get("test_directory", "")]
    volumes = [f"data:{_USUAL_DATA}"] if has_volume else []
    quoted = map(json.dumps, dict.fromkeys(filter(None, paths)))
    volumes += [f"{{type: bind, source: {path}, target: {path}, bind: {{create_host_path: false}}}}" for path in quoted]
    return _TEXT.format(
        node=config["node"],
        host=host,
        version=__version__,
        env_file=s3_file if "://" in repository else "",
        http_port=config["listen"].get("http", "").rpartition(":")[2],
        volumes="".join(f"      - {volume}\n" for volume in volumes),
        data_volume=", data: {}" if has_volume else "",
    )
