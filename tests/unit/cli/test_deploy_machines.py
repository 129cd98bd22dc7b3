"""How `quorate deploy` replaces and restores machines. tests/acceptance/deploy has real hosts."""

import json
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import yaml
from cryptography import x509
from msgspec.structs import replace
from typer.testing import CliRunner

from quorate import sync
from quorate.base.runtime import free_address, lock_directory, read_identity
from quorate.cli import app
from quorate.cli.deploy import command, draft, members, naming, on_host, plan, restoring, transfer
from quorate.cli.deploy.hosts import Found, Host, Job
from quorate.cli.deploy.nodes import read_nodes
from quorate.kernel.errors import ForeignData, Refused, UsageError
from quorate.node.backups import open_objects
from quorate.node.process.config_file import load_config
from quorate.node.process.lineage import first_location, successor_location
from quorate.node.process.local_configs import UNFINISHED_RESTORE
from quorate.node.process.provisioning import predecessors_of
from tests.unit.cli.test_deploy import FRESH, init

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    init(directory := tmp_path_factory.mktemp("machines") / "cluster", "--dns-name", "db.test")
    return directory


@pytest.fixture
def directory(original, tmp_path, monkeypatch):
    monkeypatch.setattr(restoring, "_require_no_service", lambda *_: None)
    return shutil.copytree(original, tmp_path / "cluster")


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def names_in(path):
    names = x509.load_pem_x509_certificate(path.read_bytes()).extensions
    return names.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(x509.DNSName)


def begin(directory, hosts=(), before=None):
    return restoring.begin(directory, read_nodes(directory, build=b""), hosts, before, 0)


def test_each_certificate_has_the_name_also_that_of_a_later_machine(directory):
    draft.replace_host(directory, ["a", "d", "c"])

    assert {name: names_in(directory / f"{name}.pem") for name in ("node-1", "node-4", "postgresql")} == {
        "node-1": ["a", "db.test", "localhost"],
        "node-4": ["d", "db.test", "localhost"],
        "postgresql": ["a", "c", "d", "db.test", "localhost"],
    }
    assert [wanted.config.dns_name for wanted in read_nodes(directory, build=b"")] == ["db.test"] * 3


@pytest.mark.parametrize(("name", "words"), [("a", "of one host"), ("10.0.0.1", "such as"), ("new.test", "may use")])
def test_a_name_that_cannot_work_changes_nothing(directory, name, words):
    before = contents(directory)

    assert words in str(CliRunner().invoke(app, ["init", str(directory), "--dns-name", name]).exception)
    assert contents(directory) == before


@pytest.mark.parametrize(
    ("record", "words"),
    [
        (["192.0.2.2", "192.0.2.1"], ""),
        ([], "db has no address"),
        (["192.0.2.1"], "db lacks b."),
        (["192.0.2.1", "192.0.2.2", "192.0.2.9"], "db has 192.0.2.9, which is not a member."),
    ],
)
def test_the_name_must_have_exactly_the_members(monkeypatch, record, words):
    monkeypatch.setattr(
        naming, "addresses_of", {"a": ["192.0.2.1"], "b": ["192.0.2.2", "2001:db8::2"], "db": record}.get
    )

    problem = naming.record_problem("db", ["a", "b"])

    assert problem.startswith(words)
    assert problem.splitlines()[1:] == (
        ["  db. 60 IN A 192.0.2.1    ; a", "  db. 60 IN A 192.0.2.2    ; b"] if words else []
    )


def test_the_new_settings_have_the_present_hosts(directory):
    draft.replace_host(directory, ["a", "d", "c"])

    printed = naming.new_settings(read_nodes(directory, build=b""))

    assert "quorate://a:6380,c:6380,d:6380/" in printed
    assert '"HOST": "a,c,d", "PORT": "5432,5432,5432"' in printed


def test_a_successor_that_has_failed_passes_its_predecessor_on(directory):
    for hosts in ("adc", "adc", "aec"):
        draft.replace_host(directory, list(hosts))

    assert predecessors_of(directory, 5) == [4, 2]


@pytest.mark.parametrize("hosts", ["ade", "ab", "abcd", "aab"])
def test_a_running_cluster_replaces_one_host_at_a_time(directory, hosts):
    with pytest.raises(UsageError, match="--hosts"):
        draft.replace_host(directory, list(hosts))


@pytest.mark.parametrize("options", ["--hosts a,d,c", "--restore --hosts d,e,f"])
@pytest.mark.parametrize(("text", "more", "status"), [("has data", [], 1), ("", ["--dry-run"], 0)])
def test_a_refusal_or_a_dry_run_leaves_the_directory_as_it_was(directory, monkeypatch, options, text, more, status):
    monkeypatch.setattr(Host, "_run", lambda host, *_: f"{FRESH}machine {host.wanted.host}\n{text}")
    monkeypatch.setattr(naming, "addresses_of", lambda _: [])
    before = contents(directory)

    result = CliRunner().invoke(app, ["deploy", str(directory), *options.split(), *more])

    assert (result.exit_code, "checking d" in result.output) == (status, True)
    assert contents(directory) == before


@pytest.mark.parametrize(
    ("hosts", "placed"), [("", "1a 2b 3c"), ("cde", "3c 4d 5e"), ("d", "4d"), ("abcde", "1a 2b 3c 4d 5e")]
)
def test_a_restore_founds_a_new_cluster_with_the_same_logins(directory, original, hosts, placed):
    with draft.drafted(directory) as changed:
        begin(changed, list(hosts))
        draft.adopt(changed, directory)

    nodes, old = read_nodes(directory, build=b""), load_config(original / "node-1.toml")
    assert " ".join(f"{wanted.node}{wanted.host}" for wanted in nodes) == placed
    for config in (wanted.config for wanted in nodes):
        assert config.founders == tuple(wanted.node for wanted in nodes)
        assert config.cluster != old.cluster
        assert first_location(config.backups.repository) == old.backups.repository != config.backups.repository
        assert (config.password, config.dns_name) == (old.password, old.dns_name)
    assert (directory / "ca.pem").read_bytes() == (original / "ca.pem").read_bytes()
    assert f"{directory}/env" in (directory / "env").read_text()


def test_a_repeated_restore_keeps_its_cluster_and_its_source(directory):
    first, files = begin(directory, list("def")), contents(directory)

    assert begin(directory, list("def")) == begin(directory) == first
    assert contents(directory) == files
    assert begin(directory, list("deg"), "2026-05-01T12:00:00Z").source == first.source == "s3://acme/q"


def test_a_restore_accepts_only_empty_hosts_and_its_own_unfinished_work(directory):
    formers, nodes = begin(directory).former_clusters, read_nodes(directory, build=b"")

    def objections(text, former_clusters=formers):
        return list(plan.objections(nodes[:1], [Found.parse(FRESH + text)], {15}, former_clusters=former_clusters))

    def data_of(cluster):
        return f"has data\nidentity {json.dumps({'cluster': cluster, 'node': 1})}\n"

    files = f"cluster {formers[0]}\nfile 0  /etc/quorate/node-1.toml\ndeployed 0  /etc/quorate/node-1.toml\n"
    assert objections(files) == objections(files + data_of(UNFINISHED_RESTORE)) == []
    assert "has the data of node 1" in objections(files + data_of(formers[0]))[0]
    assert "is not empty" in objections(f"cluster {nodes[0].config.cluster}\nhas data")[0]
    assert "unfinished restore" in objections(data_of(UNFINISHED_RESTORE), [])[0]


def with_repository(directory, location):
    config = load_config(directory / "node-1.toml")
    return replace(config, backups=replace(config.backups, repository=location))


def job_for(source):
    return Job(source=source, before=None, skipped_count=0, nodes=[1], postgresql_nodes=[], fetcher=1, command=[])


def put(location, *names):
    for name in names:
        open_objects(str(location)).create(name, b"x")


def test_until_its_first_backup_a_restored_cluster_has_those_of_its_ancestor(directory, tmp_path, capsys):
    """Otherwise emptied hosts would found an empty cluster."""
    put(lost := tmp_path / "lost", "backups/1", "backups/2")
    put(restored := successor_location(str(lost), 1e9), "cluster/identity")

    on_host.count_backups(with_repository(directory, restored))
    with pytest.raises(Refused, match=f"has no backup yet. It was restored from {lost}"):
        on_host.survey(with_repository(directory, successor_location(restored, 2e9)), job_for(restored))
    put(restored, "backups/1")
    on_host.count_backups(with_repository(directory, restored))

    assert capsys.readouterr().out == "backups 2\nbackups 1\n"


@pytest.mark.parametrize("is_begun_again", [False, True])
def test_an_old_copy_of_the_directory_does_not_restore_a_cluster_that_was_replaced(directory, tmp_path, is_begun_again):
    lost = str(tmp_path / "lost")
    drill, production, later_drill, own = (successor_location(lost, 1e9 + time_s) for time_s in (0, 100, 200, 300))
    if is_begun_again:
        production, own = successor_location(production, 1e9 + 110), successor_location(own, 1e9 + 400)
    config, job = with_repository(directory, own), job_for(lost)
    for location in (lost, drill, production, later_drill):
        put(location, "backups/1")
    put(lost, "replaced/1000000350000000")  # the notice of this restore, which is being repeated
    on_host._require_right_source(config, job)

    put(lost, "replaced/1000000150000000")

    with pytest.raises(Refused, match=f"that {production} has production"):
        on_host.survey(config, job)


def test_a_repeated_restore_asks_again_whether_the_old_cluster_serves(directory, monkeypatch):
    asked = []
    monkeypatch.setattr(restoring, "_require_no_service", lambda addresses, _access: asked.append(addresses))

    for _ in range(2):
        begin(directory, list("def"))

    assert asked == [["a:6380", "b:6380", "c:6380"]] * 2


def test_a_cluster_that_has_archived_during_the_fetch_is_not_stopped(directory, tmp_path, monkeypatch):
    source = str(tmp_path / "backups")
    config = with_repository(directory, successor_location(source, 1e9))
    config = replace(config, data=str(tmp_path / "host"), backups=replace(config.backups, key=""))
    with sync.open(tmp_path / "data") as db:

        def serve(*_arguments, **_options):
            db.put("order", 1)
            sync.create_backup(db, source)

        serve()
        monkeypatch.setattr(on_host, "restore_into", serve)
        with pytest.raises(Refused, match="so it serves again"):
            on_host.fetch(config, job_for(source))

    assert not (tmp_path / "host/restored/fetched").exists()


def test_the_copy_of_a_node_that_is_being_replaced_does_not_count(monkeypatch):
    info = SimpleNamespace(members=(1, 2, 3), is_serving=True, problems=[], version=18, primary=1)
    monkeypatch.setattr(members, "current_info", lambda _access: info)
    monkeypatch.setattr(members, "wait_for_standbys", lambda *_: info)
    monkeypatch.setattr(members, "_room_of_new_nodes", lambda _access: {})

    members._wait_for_copies({1, 2, 3}, None, -1)
    with pytest.raises(Refused, match="making its copies"):
        members._wait_for_copies({1, 3, 4}, None, -1)


def test_a_dead_member_is_replaced_before_the_rollout_that_would_wait_for_it(monkeypatch):
    steps = []
    monkeypatch.setattr(members, "present_members", lambda *_: [1, 2, 3])
    monkeypatch.setattr(members, "replace_members", lambda *_, **_options: steps.append("replace"))
    host = type("Host", (), {"wanted": SimpleNamespace(node=1)})()
    options = SimpleNamespace(directory=None, allows_downtime=False, allows_slot_loss=False, timeout_s=1)
    access = SimpleNamespace(run=lambda _rollout: steps.append("rollout"))

    command._start({host: SimpleNamespace(action=plan.Action.RESTART)}, access, options)

    assert steps == ["replace", "rollout"]


class Pair:
    """Two hosts on loopback, of which the first has fetched a backup."""

    def __init__(self, directory, place):
        address = str(free_address())
        configs = (load_config(directory / f"node-{node}.toml") for node in (1, 2))
        self.first, self.second = (
            replace(one, data=f"{place}/{one.node}", peers={2: address}, listen=replace(one.listen, peer=address))
            for one in configs
        )
        self.job = Job(
            source="",
            before=None,
            skipped_count=0,
            nodes=[1, 2],
            postgresql_nodes=[1, 2],
            fetcher=1,
            receiver=2,
            command=[],
        )
        self.staged, self.data = place / "1/restored", place / "2"
        lock_directory(self.staged / "node-2", node=2, cluster=self.second.cluster).close()
        (folder := self.staged / "node-1/postgresql/data").mkdir(0o700, parents=True)
        self.files = {"a": os.urandom(3 << 20), "b": b"", "c": b"last"}
        for name, content in self.files.items():
            (folder / name).write_bytes(content)
        (self.staged / "fetched").write_text("wish\nfirst")

    def copy(self):
        with ThreadPoolExecutor(2) as pool:
            works = [
                pool.submit(on_host.receive, self.second, self.job),
                pool.submit(on_host.send, self.first, self.job),
            ]
        return [work.exception() for work in works]


def test_an_interrupted_copy_continues_and_no_node_starts_before_its_end(directory, tmp_path, monkeypatch):
    pair, blocks, compress = Pair(directory, tmp_path), [], transfer.compress

    def fail_once(block):
        blocks.append(block)
        if blocks.count(b"last") == 1 and block == b"last":
            raise OSError("the disk has failed")
        return compress(block)

    monkeypatch.setattr(transfer, "compress", fail_once)
    assert all(pair.copy())
    count = len(blocks)

    assert pair.copy() == [None, None]

    assert blocks[count:] == [b"last"]
    assert read_identity(pair.data)["cluster"] == UNFINISHED_RESTORE
    for _ in range(2):
        on_host.finish(pair.second, pair.job)
    assert contents(pair.data / "postgresql/data") == pair.files
    assert (pair.data / "postgresql/data").stat().st_mode & 0o777 == 0o700
    assert {path.name for path in pair.data.iterdir()} == {"identity.json", "lock", "postgresql"}
    assert read_identity(pair.data)["cluster"] == pair.second.cluster


def test_the_files_of_another_restore_are_replaced_but_never_the_data_of_a_node(directory, tmp_path):
    pair = Pair(directory, tmp_path)
    assert pair.copy() == [None, None]
    (pair.staged / "fetched").write_text("wish\nsecond")
    (pair.staged / "node-1/postgresql/data/c").write_bytes(b"next")

    assert pair.copy() == [None, None]
    on_host.finish(pair.second, pair.job)

    for task in (on_host.receive, on_host.fetch):
        with pytest.raises((UsageError, ForeignData), match="is not empty"):
            task(pair.second, pair.job)
    assert (pair.data / "postgresql/data/c").read_bytes() == b"next"


@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
@pytest.mark.parametrize("mark", [b"", b"\xef\xbb\xbf"])
def test_env_works_with_any_line_ends(directory, original, shell, end, mark):
    for path in (directory / "env", directory / "s3-env"):
        path.write_bytes(mark + path.read_bytes().replace(bytes(original), bytes(directory)).replace(b"\n", end))
    script = f'. {directory}/env && printf "%s|" "$QUORATE_AT" "$QUORATE_AUTHORITY" "$AWS_SECRET_ACCESS_KEY"'

    done = subprocess.run([shell, "-c", script], env={"PATH": os.environ["PATH"]}, capture_output=True, check=False)

    assert (done.stdout.decode(), done.stderr) == (f"a:6380,b:6380,c:6380|{directory}/ca.pem|se$cret/+ x|", b"")
    assert b"\r" not in read_nodes(directory, build=b"")[0].files["/etc/quorate/s3-env"]


def test_the_compose_file_of_a_host_mounts_its_volume_and_the_directory_of_the_backups(tmp_path):
    options = ["--hosts", "a,b,c", "--backups", f"{tmp_path}/backups", "--mount", "/mnt/fast", "--port", "7000"]
    CliRunner().invoke(app, ["init", str(tmp_path / "cluster"), *options], catch_exceptions=False)

    node = yaml.safe_load((tmp_path / "cluster/node-2.compose.yaml").read_text())["services"]["node"]

    assert [volume["target"] for volume in node["volumes"][2:]] == [
        "/mnt/fast",
        "/mnt/fast/quorate",
        f"{tmp_path}/backups",
    ]
    assert node["environment"] == {"QUORATE_CONFIG": "/etc/quorate/node-2.toml"}
    assert ("https://127.0.0.1:7800" in node["healthcheck"]["test"], node["env_file"]) == (True, [])
