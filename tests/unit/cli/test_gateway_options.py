"""The options of `quorate mesh gateway`, and how it reads Envoy's log."""

import pytest
from typer.testing import CliRunner

from quorate.cli import app
from quorate.cli.envoy_entrance import Entrance
from quorate.cli.envoy_reports import Attempts
from quorate.kernel.errors import UsageError


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ("--users a --jwks b", "one kind of login"),
        ("--jwks keys.json --issuer a", "needed together"),
        ("--jwks http://keys --issuer a --audience b", "https:// URL"),
        ("--user-rate 5/s", "need a login"),
        ("--users a --public static", "must be a prefix"),
        ("--users a --public /shopping", "no route leads to --public /shopping"),
        ("--users a --listen 0.0.0.0:80", "unencrypted"),
        ("--rate 0/s", "--rate must be like 100/s"),
    ],
)
def test_a_mistake_is_named(options, text):
    with pytest.raises(UsageError, match=text):
        CliRunner().invoke(app, f"mesh gateway /shop=shop --print {options}", catch_exceptions=False)


def test_a_wrong_file_is_named_without_its_content(tmp_path):
    (path := tmp_path / "file").write_text("# users\nann:secret\n")
    for options, text in [
        ({"users": str(path)}, "line 2 of .* `htpasswd -s`"),
        ({"jwks": str(path), "issuer": "a", "audience": "b"}, "JSON Web Key Set"),
        ({"tls": (str(path), str(tmp_path / "missing"))}, "--tls: .*missing cannot be read"),
    ]:
        with pytest.raises(UsageError, match=text) as caught:
            Entrance(**options).check_files()
        assert "secret" not in str(caught.value)


def test_each_attempt_counts_once():
    attempts = Attempts()
    for line, has_failed in [
        ("UpstreamEnd shop h:1 404 - 12 a", False),
        ("UpstreamEnd shop h:1 0 UF - a", True),
        ("UpstreamEnd shop h:1 200 DC,UC - a", True),
        ("UpstreamEnd shop h:1 101 UC - a", False),
        ("UpstreamEnd shop_grpc h:1 200 - 13 a", True),
        ("UpstreamEnd shop_grpc h:1 200 - 5 a", False),
        ("UpstreamPeriodic shop h:1 200 - - stream", None),
        ("UpstreamPeriodic shop h:1 0 - - slow", True),
        ("UpstreamPeriodic shop h:1 0 - - slow", None),
        ("UpstreamEnd shop h:1 200 - - other", False),
        ("UpstreamEnd shop h:1 200 - - slow", None),
        ("UpstreamEnd shop h:1 200 - - slow", False),
    ]:
        assert attempts.judge(line) == (None if has_failed is None else ("shop", "h:1", has_failed)), line


def test_envoy_gets_a_file_of_users_without_a_byte_order_mark_and_carriage_returns(tmp_path):
    line = "ann:{SHA}" + "A" * 27 + "="
    (path := tmp_path / "users").write_bytes(f"\ufeff{line}\r\n".encode())
    [_, (_, login)] = Entrance(users=str(path)).filters()
    assert login["users"] == {"inline_string": f"{line}\n"}
