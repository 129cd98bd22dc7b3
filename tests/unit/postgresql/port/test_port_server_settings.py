"""The settings of the server that the port follows."""

import pytest

from quorate.postgresql.port.server_settings import TcpSettings, logs_connections, tcp_settings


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


@pytest.mark.parametrize(("value", "expected"), [("on", True), ("authorization", True), ("OFF", False), ("", False)])
def test_sessions_are_logged_as_by_the_server(value, expected):
    assert logs_connections({"log_connections": value}) == expected
