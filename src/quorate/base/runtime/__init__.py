"""`Env` on a real machine: clocks, sockets, files."""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.base.runtime.certificates import Certificates, following_context
    from quorate.base.runtime.children import keep_from_children, kill_children, new_process_mark, separate_children
    from quorate.base.runtime.clock import RealClock
    from quorate.base.runtime.crowded_clock import CrowdedClock
    from quorate.base.runtime.directory import (
        DirectoryLock,
        has_identity,
        is_directory_in_use,
        lock_any_directory,
        lock_directory,
        lock_entrance,
        read_formats,
        read_identity,
        replace_file,
        sync_directory,
        write_identity,
        write_secret,
    )
    from quorate.base.runtime.disk import RealDisk
    from quorate.base.runtime.disk_encryption import describe_encryption
    from quorate.base.runtime.files import fitting_connection_count, reserve_files
    from quorate.base.runtime.key_exchange import describe_key_exchange
    from quorate.base.runtime.network import HANDSHAKE_COUNT_MAX, RealNetwork, RealStreams
    from quorate.base.runtime.outlets import drain_output, unblock_output
    from quorate.base.runtime.pem import plain_pem
    from quorate.base.runtime.ports import free_address
    from quorate.base.runtime.real import has_green_threads, new_loop, new_thread_loop, real_env, run, worker
    from quorate.base.runtime.resolver import Resolver, numeric_host
    from quorate.base.runtime.shipped import shared_files
    from quorate.base.runtime.systemd import extend_timeout, report_ready
    from quorate.base.runtime.text import STANDARD_INPUT, input_lines, lines_of, read_lines, read_text
    from quorate.base.runtime.tls import (
        client_context,
        loadable_pem,
        make_certificates,
        revoke_certificates,
        server_context,
    )
    from quorate.base.runtime.usage import process_usage
    from quorate.base.runtime.workers import STATE_WORKERS, no_thread
    from quorate.base.system.operating_system import raise_file_limit

__all__ = [
    "HANDSHAKE_COUNT_MAX",
    "STANDARD_INPUT",
    "STATE_WORKERS",
    "Certificates",
    "CrowdedClock",
    "DirectoryLock",
    "RealClock",
    "RealDisk",
    "RealNetwork",
    "RealStreams",
    "Resolver",
    "client_context",
    "describe_encryption",
    "describe_key_exchange",
    "drain_output",
    "extend_timeout",
    "fitting_connection_count",
    "following_context",
    "free_address",
    "has_green_threads",
    "has_identity",
    "input_lines",
    "is_directory_in_use",
    "keep_from_children",
    "kill_children",
    "lines_of",
    "loadable_pem",
    "lock_any_directory",
    "lock_directory",
    "lock_entrance",
    "make_certificates",
    "new_loop",
    "new_process_mark",
    "new_thread_loop",
    "no_thread",
    "numeric_host",
    "plain_pem",
    "process_usage",
    "raise_file_limit",
    "read_formats",
    "read_identity",
    "read_lines",
    "read_text",
    "real_env",
    "replace_file",
    "report_ready",
    "reserve_files",
    "revoke_certificates",
    "run",
    "separate_children",
    "server_context",
    "shared_files",
    "sync_directory",
    "unblock_output",
    "worker",
    "write_identity",
    "write_secret",
]
