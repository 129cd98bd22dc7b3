"""The settings of the server that the port follows."""

import pytest

from quorate.postgresql.port.messages import Startup
from quorate.postgresql.port.server_settings import TcpSettings, logs_connections, session_overrides, tcp_settings


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, TcpSettings(30, 10, 3, 0)),
        ({"tcp_keepalives_idle": "0", "tcp_user_timeout": "soon"}, TcpSettings()),
        ({"tcp_keepalives_idle": "2min", "tcp_keepalives_count": "9"}, TcpSettings(idle_s=120, probe_count=9)),
        ({"tcp_keepalives_interval": " 2000 ms", "tcp_user_timeout": "1.5s"}, TcpSettings(30, 2, 3, 1_500)),
        ({"tcp_keepalives_idle": "1d", "tcp_user_timeout": "5000"}, TcpSettings(32_767, 10, 3, 5_000)),
    ],
)
def test_values_for_tcp_have_the_units_of_postgresql(settings, expected):
    assert tcp_settings(settings) == expected


@pytest.mark.parametrize(
    ("keys", "parameters", "expected"),
    [
        ([("other", ""), ("", "other"), ("app", "other")], {"options": "-c work_mem=1MB"}, None),
        ([("", "")], {}, "/"),
        ([("", "shop"), ("", "")], {}, "/shop"),
        ([("app", ""), ("", "shop")], {}, "app/"),
        ([("app", "shop"), ("app", "")], {}, "app/shop"),
        ([("app", "shop")], {"options": r"-c search_path=a,\ b  -c TCP_user_timeout=5\ s"}, "5 s"),
        ([], {"options": "-ctcp_user_timeout=1 --tcp-user-timeout=2 -c"}, "2"),
        ([], {"tcp_user_timeout": "3", "options": "-c tcp_user_timeout=1"}, "3"),
    ],
)
def test_the_settings_of_a_session_have_the_precedence_of_postgresql(keys, parameters, expected):
    stored = {key: {"tcp_user_timeout": "/".join(key)} for key in keys}
    encoded = tuple((name.encode(), value.encode()) for name, value in parameters.items())

    overrides = session_overrides(stored, Startup(b"", b"app", b"shop", is_replication=False, parameters=encoded))

    assert overrides == ({"tcp_user_timeout": expected} if expected else {})


@pytest.mark.parametrize(("value", "expected"), [("on", True), ("authorization", True), ("OFF", False), ("", False)])
def test_sessions_are_logged_as_by_the_server(value, expected):
    assert logs_connections({"log_connections": value}) == expected
