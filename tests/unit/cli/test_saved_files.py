"""Every command reads files as people save them, and its errors name the user's file and line."""

import json
import os
import ssl

import pytest
from rich.console import Console
from typer.testing import CliRunner

from quorate.base.runtime import client_context, make_certificates
from quorate.cli import app
from quorate.cli.access import Access
from quorate.cli.envoy import _pem_source
from quorate.cli.incident import _read_log
from quorate.cli.users import _read_password
from quorate.kernel.errors import ConfigError, QuorateError, Refused
from quorate.lab.jobs.results import open_results
from quorate.node.process.config_file import load_config
from quorate.node.process.local_configs import prepare_local_configs
from quorate.node.process.running import run_local_cluster

NODE = 'node = 1\ndata = "${dir}/data"\n[peers]\n1 = "127.0.0.1:7100"\n'
KEYSPACES = """[keyspaces.shop]
database = 4
placement = { by = "range", split_at = [
  "a",
] }

[keyspaces.carts]
prefix = "cart items:"
replication = { by = "leaderless", read = "ONE", write = "QUORUM" }
"""
EVENTS = [
    (0, "invoke", "write", "Ann Lee"),
    (0, "ok", "write", "Ann Lee"),
    (0, "invoke", "write", "Bob Ray"),
    (0, "ok", "write", "Bob Ray"),
    (1, "invoke", "read", None),
    (1, "ok", "read", "Ann Lee"),
]
JSON_LINES = [json.dumps(dict(zip(("process", "type", "f", "value"), event, strict=True))) for event in EVENTS]
EDN = "; a comment\n" + "".join(
    f"{{:process {process} :type :{kind} :f :{f} :value {json.dumps(value) if value else 'nil'}}}\n"
    for process, kind, f, value in EVENTS
)
SAVED = {
    "mark": lambda text: text.encode("utf-8-sig"),
    "mark and CRLF": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "CR": lambda text: text.replace("\n", "\r").encode(),
}
each_way = pytest.mark.parametrize("save", SAVED.values(), ids=SAVED)


def quorate(*args, **options):
    return CliRunner().invoke(app, list(map(str, args)), **options)


@pytest.mark.parametrize(
    ("command", "text", "status", "words"),
    [
        ("cluster keyspaces check", NODE + KEYSPACES.partition("\n\n")[0], 0, "shop"),
        ("lab trust check", '# two nodes\na = "1 of (b)"\nb = "1 of (a)"\n', 0, "safe"),
        ("lab check", "\n".join(JSON_LINES), 1, "line 6"),
        ("lab check --stream --model register", "\n".join(JSON_LINES), 1, "line 6"),
        ("lab check", "\n[" + ",\n".join(JSON_LINES) + "]", 1, "line 7"),
        ("lab check", EDN, 1, "line 7"),
    ],
    ids=["configuration", "trust", "jsonl", "stream", "json", "edn"],
)
def test_commands_give_the_result_of_the_clean_file(tmp_path, command, text, status, words):
    (path := tmp_path / "file").write_text(text)
    clean = quorate(*command.split(), path)
    assert (clean.exit_code, words in clean.output) == (status, True)
    for save in SAVED.values():
        path.write_bytes(save(text))
        found = quorate(*command.split(), path)
        assert (found.exit_code, found.output) == (status, clean.output)
    for data, line in ((text.encode("utf-16"), 1), (f"\né\n{text}".encode("cp1252"), 2)):
        path.write_bytes(data)
        assert f"{path}, line {line}: the file is not UTF-8" in str(quorate(*command.split(), path).exception)


@each_way
def test_the_keyspaces_of_up_are_read(tmp_path, save):
    (file := tmp_path / "keyspaces.toml").write_bytes(save("group_count = 2\n" + KEYSPACES))
    for _ in range(2):
        config = load_config(prepare_local_configs(3, tmp_path / "data", 7_000, file, 0)[0])
        assert (list(config.keyspaces), config.group_count) == (["shop", "carts"], 2)


@pytest.mark.parametrize(
    ("old", "new", "words", "line"),
    [
        ("= 4", "= four", "not TOML", 2),
        ("= 4", '= "four"', "keyspaces.shop.database: Expected `int", 2),
        ("= 4", "= 99", "must be from 0 to 15", 2),
        ("prefix", "prefx", "did you mean keyspaces.carts.prefix", 8),
        ('"cart items:"', "7", "keyspaces.carts.prefix: Expected `str", 8),
        ('"ONE"', "[]", "keyspaces.carts.replication.read", 9),
        ('"QUORUM" }\n', '"QUORUM" }\nx = [\n', "not TOML", 10),
        ("[keyspaces.carts]", "[listen]", "sets this itself", 7),
        ("[keyspaces.carts]", "[keyspace.carts]", "did you mean keyspaces", 7),
    ],
)
def test_a_mistake_in_keyspaces_is_reported_in_the_file_of_the_user(tmp_path, old, new, words, line):
    (file := tmp_path / "mine.toml").write_text(KEYSPACES.replace(old, new))
    with pytest.raises(ConfigError, match=rf"^{file}: .*\(at line {line}\b") as caught:
        run_local_cluster(3, tmp_path / "data", 7_000, Console(), keyspaces=file)
    assert words in str(caught.value)
    assert not list(tmp_path.glob("data/*"))


@pytest.mark.parametrize(
    ("text", "line"),
    [
        (NODE + "[limits]\n\nclient_count_max = 0\n", 7),
        (NODE + '2 = "nowhere"\n', 5),
        (NODE + "2 = 7100\n", 5),
        ('cluster = """\npassword = "x"\n"""\npassword = "${file:missing}"\n' + NODE, 4),
        (NODE + '[tls]\nkey = "k"\n', 5),
    ],
)
def test_a_wrong_value_is_reported_with_its_line(tmp_path, text, line):
    (path := tmp_path / "node.toml").write_text(text)
    with pytest.raises(ConfigError, match=rf"^{path}: .*\(at line {line}\)$"):
        load_config(path)


@pytest.mark.parametrize("rule", ['"3 of (a)"', '"1 of (c)"', "1"])
def test_a_wrong_rule_of_trust_is_reported_with_its_line(tmp_path, rule):
    (path := tmp_path / "trust.toml").write_text(f'a = "1 of (b)"\n\nb = {rule}\n')
    message = str(quorate("lab", "trust", "check", path).exception)
    assert (message.startswith(f"{path}: "), message.endswith("(at line 3)")) == (True, True)


@pytest.fixture
def logins(monkeypatch):
    """The passwords that a node has accepted; the first item is the right one."""
    found = []

    def ask(access, *_args, **_options):
        if access.login["password"] != found[0]:
            raise Refused("invalid username-password pair or user is disabled.")
        found.append(access.login["password"])
        return "{}"

    monkeypatch.setattr(Access, "ask", ask)
    return found


@pytest.mark.parametrize(
    ("data", "password"),
    [
        *((save("open-sesame-42\n"), "open-sesame-42") for save in SAVED.values()),
        (" \tsésame  #1\xa0\n\n".encode(), "sésame  #1"),
        (b"two\r\nlines\r\n", "two\nlines"),
    ],
)
def test_a_password_file_means_the_same_to_nodes_and_commands(tmp_path, logins, data, password):
    (tmp_path / "secret").write_bytes(data)
    (tmp_path / "node.toml").write_text('password = "${file:secret}"\n' + NODE)
    assert load_config(tmp_path / "node.toml").password == password
    logins.append(password)
    assert quorate("cluster", "members", "remove", 2, "--admin-password", f"@{tmp_path}/secret").exit_code == 0


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_a_password_in_another_encoding_is_refused(tmp_path, encoding):
    (path := tmp_path / "secret").write_text("sésame\n", encoding)
    for shown in (
        quorate("security", "users", "list", "--admin-password", f"@{path}"),
        quorate("security", "users", "hash", input=path.read_bytes()),
    ):
        assert "line 1: the file is not UTF-8" in str(shown.exception)


@each_way
def test_a_new_password_is_the_first_line_of_the_input_with_its_spaces(save):
    with CliRunner().isolation(input=save(" sésame \nmore\n")):
        assert _read_password() == " sésame ".encode()


@pytest.mark.parametrize(
    "save",
    [*SAVED.values(), lambda text: b"Zo\xeb\r" + text.encode()],
    ids=[*SAVED, "comment in Latin-1"],
)
def test_certificates_and_keys_are_read_and_renewed(tmp_path, save, monkeypatch):
    monkeypatch.setattr(os, "environ", {})
    make_certificates(tmp_path, ["a"])
    clean = (tmp_path / "a.key").read_text()
    for path in tmp_path.iterdir():
        path.write_bytes(save(path.read_text()))
    assert len(client_context(*(str(tmp_path / name) for name in ("a.pem", "a.key", "ca.pem"))).get_ca_certs()) == 1
    assert os.environ[_pem_source(str(tmp_path / "a.key"))["environment_variable"]].endswith(clean)
    make_certificates(tmp_path, ["a"], renews=True)


def test_no_authority_is_lost_in_joined_files_and_der_is_named(tmp_path):
    texts = []
    for name in "ab":
        make_certificates(tmp_path / name, [])
        texts.append((tmp_path / name / "ca.pem").read_text())
    (path := tmp_path / "both.pem").write_bytes(b"".join(map(SAVED["mark"], texts)))
    assert len(client_context("", "", str(path)).get_ca_certs()) == 2
    for data in (ssl.PEM_cert_to_DER_cert(texts[0]), texts[0].encode("utf-16")):
        path.write_bytes(data)
        with pytest.raises(ConfigError, match=r"both\.pem is not PEM.*save it as UTF-8, or convert DER"):
            client_context("", "", str(path))


@each_way
def test_the_results_of_a_campaign_are_kept(tmp_path, save):
    with open_results(path := tmp_path / "results"):
        pass
    line = {"address": "a", "task": "t", "first_seed": 0, "seed_count": 1, "result": 7}
    path.write_bytes(save(path.read_text() + json.dumps(line) + "\n"))
    with open_results(path) as results:
        assert (bytes(results.get("a")), results.repairs) == (b"7", [])


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("node = " + "1" * 5_000, "not TOML"),
        ("a." * 2_000 + "b = 1", "too deeply"),
        (" " * 5_000_000, "5,000,000 bytes"),
    ],
    ids=["digits", "dots", "size"],
)
def test_an_extreme_configuration_is_refused_with_its_name(tmp_path, text, words):
    (path := tmp_path / "node.toml").write_text(text)
    with pytest.raises(ConfigError, match=f"node.toml.*{words}"):
        load_config(path)


def test_a_log_that_powershell_saved_is_read_or_refused_with_the_remedy(tmp_path):
    line = '{"time":"2026-01-01T00:00:00","level":"INFO","node":1,"source":"quorate","message":"é"}\r\n'
    (path := tmp_path / "log").write_text(line * 2, "utf-8-sig")
    assert [event["message"] for event in _read_log(path)] == ["é", "é"]
    path.write_text(line, "utf-16")
    with pytest.raises(QuorateError, match=r"log has no event .* saved as UTF-8"):
        _read_log(path)
