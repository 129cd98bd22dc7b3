"""Only the user admin can change the cluster, a node, or other clients."""

import logging
import re

import pytest

from quorate.node.doors.resp import RespConfig

ADMINISTRATIVE = [
    "QUORATE.MEMBERS ADD 4 a:1 b:1",
    "QUORATE.MEMBERS REMOVE 2",
    "QUORATE.TRANSFER 2",
    "QUORATE.SNAPSHOT",
    "QUORATE.REPAIR carts",
    "QUORATE.ABSORB carts lww",
    "QUORATE.BACKUP DESCRIBE",
    "CONFIG SET timeout 1",
    "CONFIG RESETSTAT",
    "CLIENT PAUSE 1000",
    "CLIENT UNPAUSE",
    "CLIENT KILL TYPE normal",
]


@pytest.mark.parametrize("line", ADMINISTRATIVE)
def test_a_data_client_cannot_administer(desk, line):
    """Regression: any client could remove all members of a cluster."""
    client = desk.connect()
    assert re.fullmatch(rb"-NOPERM .*: AUTH admin <password> first\r\n", desk.ask(client, line))
    assert b"-EXECABORT" in desk.ask(client, "MULTI", line, "EXEC")
    assert not desk.ask(desk.connect_admin(), line).startswith(b"-NOPERM")


def test_the_permission_ends_with_a_reset_and_with_another_user(desk):
    client = desk.connect_admin()
    assert desk.ask(client, "AUTH default x", "CONFIG RESETSTAT").startswith(b"+OK\r\n-NOPERM")
    assert desk.ask(client, "AUTH admin secret", "CONFIG RESETSTAT") == b"+OK\r\n+OK\r\n"
    assert desk.ask(client, "RESET", "CONFIG RESETSTAT").startswith(b"+RESET\r\n-NOPERM")


@pytest.mark.parametrize("password", [None, "for-data"])
def test_administration_needs_a_configured_admin_password(make_desk, password):
    """Neither an empty password nor the password of data clients is accepted."""
    desk = make_desk(RespConfig(password=password))
    client = desk.connect()
    assert desk.ask(client, 'AUTH admin ""', "AUTH admin for-data").count(b"-WRONGPASS") == 2
    desk.ask(client, "AUTH for-data")
    assert b"set admin_password on every node first" in desk.ask(client, "QUORATE.SNAPSHOT")


def test_failed_logins_are_counted_and_logged_without_filling_the_disk(desk, caplog):
    with caplog.at_level(logging.WARNING, "quorate.access"):
        answers = desk.ask(desk.connect(), *["AUTH admin guess"] * 100)
    assert answers.count(b"-WRONGPASS") == 100
    assert desk.server.users.failed_login_count == 100
    assert len(caplog.records) == 7
    assert "64 failed logins since the start; the last one as user 'admin' from" in caplog.text
    assert "guess" not in caplog.text
