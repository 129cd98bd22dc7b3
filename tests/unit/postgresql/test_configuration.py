"""What [postgresql] refuses, and the message for a machine without PostgreSQL."""

import subprocess
import sys
import types

import pytest

from quorate.kernel.errors import ConfigError, UsageError
from quorate.node.server import load
from quorate.postgresql import versions
from quorate.postgresql.settings import server_settings, settings_text, why_not_shared
from quorate.postgresql.supervisor.inventory import is_about_locale

NODE = """node = 1
data = "data"
{top}
[peers]
1 = "a:7100"
2 = "b:7100"
3 = "c:7100"
[postgresql]
listen = "a:5432"
server = "a:7280"
"""


@pytest.mark.parametrize(
    ("top", "rest", "message"),
    [
        ('replication = { by = "primary-backup", mode = "async", witnesses = 0 }', "", "can lose"),
        ('replication = { by = "primary-backup", witnesses = 1 }', "", "can lose or withhold"),
        ('[listen]\npostgresql = "a:5432"', "", "got that of listen.postgresql"),
        ("", 'certificate = "a.pem"', "certificate and key"),
        ("", "relay_count = 33", "relay_count must be from 0 to 32, got 33"),
        ("", "suspect_after_ms = 1", "must be from 500"),
        ("", 'settings = { synchronous_standby_names = "" }', "guarantees depend on it"),
        ("", "settings = { fsync = false }", "guarantees depend on it"),
        ("", "settings = { wal_receiver_status_interval = 0 }", "guarantees depend on it"),
        ("", 'settings = { include = "other.conf" }', "guarantees depend on it"),
        ("", 'settings = { FSYNC = "off" }', "lower case"),
        ("", "settings = { max_connections = 500 }", "session_count_max"),
        ("", "settings = { max_slot_wal_keep_size = -1 }", "would fill the disk"),
        ("", 'settings = { work_mem = "1MB\\nfsync = off" }', "one line"),
        ("", 'settings = { log_directory = "logs" }', "has one log"),
        ("", 'settings = { log_destination = "csvlog" }', "must be one of 'stderr'"),
        ("", 'settings = { log_min_messages = "FATAL" }', "must be one of"),
        ("", 'settings = { ssl_groups = "X25519" }', "the port, which does not follow it"),
    ],
)
def test_a_configuration_that_would_break_a_guarantee_is_refused(top, rest, message):
    with pytest.raises(ConfigError, match=message):
        load(NODE.format(top=top) + rest)


@pytest.mark.parametrize(("rest", "counts"), [("", [1, 1, 2, 8, 8]), ("relay_count = 3", [3] * 5)])
def test_the_number_of_relays_follows_the_cores_unless_it_is_set(rest, counts):
    table = load(NODE.format(top="") + rest).postgresql

    assert [table.relay_count_for(core_count) for core_count in (0, 2, 4, 16, 128)] == counts


def test_other_settings_reach_the_server_unchanged():
    table = """settings = { jit = false, "pg_stat_statements.max" = 100, log_line_prefix = "it's \\\\" }"""

    text = settings_text(load(NODE.format(top="") + table).postgresql.setting_texts)

    assert text.splitlines()[1:] == [
        "jit = 'False'",
        "pg_stat_statements.max = '100'",
        "log_line_prefix = 'it''s \\\\'",
    ]


def settings_with(memory_gib, **fields):
    plain = {"server": "a:7280", "session_count_max": 200, "settings": {}, "cluster_settings": {}}
    setup = types.SimpleNamespace(memory_bytes=int(memory_gib * 2**30), read_listen="", **plain | fields)
    return server_settings(setup, version=18, disk_bytes=1 << 36)


@pytest.mark.parametrize(
    ("memory_gib", "expected"),
    [(0.1, ["32MB", "4MB", "32MB"]), (4, ["1024MB", "5MB", "204MB"]), (1_024, ["65536MB", "256MB", "2048MB"])],
)
def test_the_defaults_follow_the_memory(memory_gib, expected):
    found = settings_with(memory_gib)

    assert [found[name] for name in ("shared_buffers", "work_mem", "maintenance_work_mem")] == expected


def test_the_file_of_a_node_prevails_over_the_cluster_and_the_guarantees_over_both():
    shared = {"work_mem": "9MB", "shared_buffers": "1GB", "max_connections": "500", "fsync": "off"}

    found = settings_with(4, cluster_settings=shared, settings={"work_mem": "7MB"})

    assert [found[name] for name in shared] == ["7MB", "1GB", "530", "on"]
    assert "guarantees depend on it" in why_not_shared(shared)
    assert "from 1 to 10000" in why_not_shared({"max_connections": "0"})


@pytest.mark.parametrize(
    ("message", "is_lacking"),
    [
        ("database locale is incompatible with operating system", True),
        ('could not open collator for locale "de": U_FILE_ACCESS_ERROR', True),
        ('could not create locale "xx_XX": No such file or directory', True),
        ("collation with OID 21522 does not exist", False),
        ("cache lookup failed for collation 21522", False),
        ('database "test_collateral" does not exist', False),
        ('database "locales" is not currently accepting connections', False),
    ],
)
def test_the_name_of_a_database_does_not_make_a_node_lack_a_locale(message, is_lacking):
    assert is_about_locale(message) == is_lacking


def test_the_error_for_a_missing_server_has_the_command_that_installs_it(monkeypatch, tmp_path):
    monkeypatch.setattr(versions, "installed_directories", list)

    with pytest.raises(
        UsageError, match=r"15 to 18 is not installed; run .*`micromamba install -c conda-forge postgresql=18`"
    ):
        versions.require_runnable("", tmp_path)


PRINT_JIT = """
import ctypes, sys, types
from quorate.postgresql.settings import server_settings

PR_SET_MDWE = 65
if sys.argv[1] == "forbidden" and (sys.platform != "linux" or ctypes.CDLL(None).prctl(PR_SET_MDWE, 1, 0, 0, 0)):
    sys.exit(print("unknown"))
setup = types.SimpleNamespace(server="a:7280", session_count_max=10, settings={}, cluster_settings={}, memory_bytes=0)
setup.read_listen = ""
print(server_settings(setup, version=15, disk_bytes=1 << 30).get("jit", "default"))
"""


@pytest.mark.parametrize(("generated_code", "jit"), [("allowed", "default"), ("forbidden", "off")])
def test_queries_are_not_compiled_where_the_system_forbids_generated_code(generated_code, jit):
    printed = subprocess.check_output([sys.executable, "-c", PRINT_JIT, generated_code], text=True).strip()
    if printed == "unknown":
        pytest.skip("Linux 6.3")

    assert printed == jit
