"""What a node needs of its process: open files and address space. A shortage is refused before anything is written."""

import dataclasses
import logging
from contextlib import ExitStack, closing
from typing import Final

from msgspec.structs import replace

from quorate.base.env import Env
from quorate.base.runtime import (
    HANDSHAKE_COUNT_MAX,
    CrowdedClock,
    RealDisk,
    fitting_connection_count,
    raise_file_limit,
    reserve_files,
)
from quorate.kernel.errors import ConfigError
from quorate.node.server import Config
from quorate.node.storage import STATE_FILE_ADDRESS_BYTES, STATE_FILE_DESCRIPTOR_COUNT, can_map

log = logging.getLogger("quorate.process")

_OTHER_FILE_COUNT: Final = 629
"""Files of a node besides clients and state: log, peers, new peers (256), HTTP (256) and DNS (32) connections."""
_SPARE_FILE_COUNT: Final = 32
"""Files that must stay free after a store has opened: for its log, and for the next log files of all stores."""
_SPARE_ADDRESS_BYTES: Final = 64 << 20


def fit_process(config: Config) -> Config:
    """Return the configuration with which a node can run in this process, or raise ConfigError with the remedy."""
    count = _state_file_count(config)
    purpose = f"a node with group_count = {config.group_count} and {len(config.keyspaces)} keyspaces"
    has_ports = _has_ports(config)
    reserve_files(
        _other_file_count(config) + 1 if has_ports else count * STATE_FILE_DESCRIPTOR_COUNT + _SPARE_FILE_COUNT, purpose
    )
    size_bytes = count * STATE_FILE_ADDRESS_BYTES + _SPARE_ADDRESS_BYTES
    if not can_map(size_bytes):
        raise ConfigError(
            f"{purpose} needs {size_bytes >> 20:,} MiB of address space, but this process has less left; "
            "raise the limit with ulimit -v or LimitAS, or use fewer groups, keyspaces or stores"
        )
    return fit_clients(config) if has_ports else config


def share_process(env: Env, config: Config, held: ExitStack) -> Env:
    """Return the environment for a node among others in this process; `held` releases its thread and its clock."""
    assert isinstance(env.disk, RealDisk), "the environment is real"
    held.callback(env.disk.close)
    return env if _has_ports(config) else dataclasses.replace(env, clock=held.enter_context(closing(CrowdedClock())))


def allow_all_clients(config: Config) -> None:
    """Raise the limit on open files as far as the configured number of clients needs."""
    raise_file_limit(config.limits.client_count_max + _other_file_count(config))


def fit_clients(config: Config) -> Config:
    """Return the configuration with at most as many clients as the process can open files for.

    Otherwise idle clients could use up all files, and the node would fail when it needs the next log file.
    """
    wanted_count = config.limits.client_count_max
    count = fitting_connection_count(wanted_count, other_count=_other_file_count(config))
    if count == wanted_count:
        return config
    log.warning(
        "limits.client_count_max is %d, but this process may open only %d more files: at most %d clients are accepted. "
        "Raise the limit with ulimit -n or LimitNOFILE",
        wanted_count,
        count,
        count,
    )
    return replace(config, limits=replace(config.limits, client_count_max=count))


def _has_ports(config: Config) -> bool:
    return any((config.listen.peer, config.listen.redis, config.listen.http, config.listen.etcd))


def _state_file_count(config: Config) -> int:
    return config.group_count + config.audit + sum(one.kind != "raft" for one in config.keyspaces.values())


def _other_file_count(config: Config) -> int:
    etcd_count = config.limits.etcd_client_count_max if config.listen.etcd else 0
    tls_port_count = 1 + len(config.tls.ports) if config.tls.certificate else 0
    state_count = _state_file_count(config) * STATE_FILE_DESCRIPTOR_COUNT
    return _OTHER_FILE_COUNT + state_count + etcd_count + HANDSHAKE_COUNT_MAX * tls_port_count
