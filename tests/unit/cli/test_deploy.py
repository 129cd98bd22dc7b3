"""What `quorate deploy` brings to a host, and when it refuses one. tests/acceptance/deploy has real hosts."""

import hashlib
import json
import os
import shutil
import subprocess
import sys

import pytest
from typer.testing import CliRunner

from quorate.cli import app
from quorate.cli.deploy import plan, wheel
from quorate.cli.deploy.hosts import Found, Host
from quorate.cli.deploy.nodes import read_nodes
from quorate.kernel.errors import UsageError
from quorate.lab.processes.programs import program
from quorate.node.backups import open_objects
from quorate.node.process.provisioning import predecessors_of, write_next_node

pytestmark = [pytest.mark.real, pytest.mark.slow]

FRESH = "has systemd\nhas apt\npython 3.14\nfree-kib 50000000\noffered 15\noffered 17\n"
KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "se$cret/+ x", "AWS_ENDPOINT_URL": "http://127.0.0.1:9"}


def init(directory, *options, variables=KEYS, copies_keys=True):
    options += ("--copy-s3-keys",) * copies_keys
    cleared = dict.fromkeys(name for name in os.environ if name.startswith("AWS_"))
    arguments = ["init", str(directory), "--hosts", "a,b,c", "--run-postgresql", "--backups", "s3://acme/q", *options]
    return CliRunner().invoke(app, arguments, env=cleared | variables, catch_exceptions=False).output


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    init(directory := tmp_path_factory.mktemp("deploy") / "cluster")
    return directory


@pytest.fixture(scope="module")
def nodes(directory):
    return read_nodes(directory, build=b"build")


def objections(nodes, *texts, version=None, **options):
    hosts = [Found.parse(f"{text}\nmachine {place}\n") for place, text in enumerate([*texts, FRESH, FRESH][:3])]
    return list(plan.objections(nodes, hosts, plan.postgresql_versions(hosts, version), **options))


def deployed(wanted):
    lines = [f"file {hashlib.sha256(content).hexdigest()}  {path}" for path, content in wanted.files.items()]
    lines += [f"run {wanted.run_id}", f"link {wanted.program}", f"active quorate-node@{wanted.node}.service"]
    lines += ["identity " + json.dumps({"cluster": wanted.config.cluster, "node": wanted.node}), "port 1538"]
    return FRESH + "\n".join([*lines, "has user", "has program", "has data", "installed 15", "data-version 15"])


def test_a_host_gets_only_its_own_secrets(nodes):
    names = {path.removeprefix("/etc/quorate/") for path in nodes[1].files if path.startswith("/etc/quorate/")}

    own = {"node-2.toml", "node-2.pem", "node-2.key"}
    assert names == own | {"ca.pem", "backup-key", "postgresql.pem", "postgresql.key", "s3-env"}


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (FRESH + "has data", "is not empty"),
        (FRESH + 'has data\nidentity {"cluster": "other", "node": 1}', "data of node 1 of the cluster other"),
        (FRESH + "cluster other", "with the key of its backups"),
        (FRESH + "active quorate-node@7.service", "another node runs there"),
        (FRESH + "port 1538", "port 5432 is in use; if that is the distribution's"),
        (FRESH + "unknown-host b", "cannot resolve the name b"),
        (FRESH + "machine 1", "same machine"),
        (FRESH.replace("3.14", "3.13"), "needs 3.14"),
        (FRESH.replace("has systemd", ""), "does not run systemd"),
        (FRESH.replace("has apt", ""), "python3-venv and postgresql-17 yourself"),
        (FRESH.replace("50000000", "500000"), "488 MiB free"),
    ],
)
def test_a_host_is_refused_with_the_reason(nodes, text, words):
    [objection] = objections(nodes, text)

    assert words in objection


def test_a_version_that_apt_lacks_is_refused_and_a_new_host_gets_that_of_the_data(nodes):
    assert len(objections(nodes, FRESH, version=18)) == 3
    assert objections(nodes, deployed(nodes[0])) == []
    assert plan.postgresql_versions([Found.parse(deployed(nodes[0])), Found.parse(FRESH)], None) == {15}


def test_a_host_without_public_authorities_gets_them_before_the_version_of_a_restore_is_known(nodes):
    found = Found.parse(FRESH + "has venv\nlacks ca-certificates")

    assert plan.changes_of(nodes[0], found, set()).packages == ["ca-certificates"]


def test_a_node_is_restarted_until_it_has_started_with_its_new_files(nodes, directory, tmp_path):
    """An earlier run may have failed between the files and the restart."""
    copy = shutil.copytree(directory, tmp_path / "cluster")
    (copy / "node-1.pem").write_text((copy / "node-1.pem").read_text() + "\n")
    (copy / "node-2.toml").write_text((copy / "node-2.toml").read_text() + "# changed\n")
    changed = read_nodes(copy, build=b"build")

    def action(place, text):
        return plan.changes_of(changed[place], Found.parse(text), {15}).action

    assert [action(place, deployed(nodes[place])).name for place in range(3)] == ["NONE", "RESTART", "NONE"]
    assert action(1, deployed(changed[1]).replace(changed[1].run_id, nodes[1].run_id)) is plan.Action.RESTART


@pytest.mark.parametrize("name", ["node-1.toml", "ca.pem", "backup-key"])
def test_a_file_that_a_person_has_changed_on_its_host_is_replaced_only_on_request(nodes, name):
    """Release 0.4.0 had no `deploy`, so its hosts may have newer passwords, revocations and keys than the directory."""
    path = f"/etc/quorate/{name}"
    ours, theirs = (f"{hashlib.sha256(data).hexdigest()}  {path}" for data in (nodes[0].files[path], b"edited"))
    by_hand = deployed(nodes[0]).replace(ours, theirs)

    for text in (by_hand, f"{by_hand}\ndeployed {ours}"):
        [objection] = objections(nodes, text)
        assert objection.startswith(f"a: it has other versions of {name} in /etc/quorate")
        assert objections(nodes, text, may_overwrite=True) == []
    assert objections(nodes, f"{by_hand}\ndeployed {theirs}") == []


def test_an_older_copy_of_the_directory_replaces_no_newer_file(directory, tmp_path, monkeypatch):
    """The hosts are pretended. Each has the files of its last deployment."""

    def run(host, action, inputs, _files=None):
        if action == "prepare":
            installed[host.wanted.host] = inputs["checksums"].splitlines()
        elif action != "examine":
            raise UsageError("it would start now")
        lines = installed.get(host.wanted.host, [])
        files = [f"file {line}" for line in lines if "/" in line] + [f"deployed {line}" for line in lines]
        return "\n".join([FRESH, "has program", f"machine {host.wanted.host}", *files])

    def deploy(copy, *options):
        with (copy / "node-1.toml").open("a") as file:
            file.write(f"# edited in {copy.name}\n")
        return str(CliRunner().invoke(app, ["deploy", str(copy), *options]).exception)

    installed = {}
    monkeypatch.setattr(Host, "_run", run)
    newer, older = (shutil.copytree(directory, tmp_path / name) for name in ("newer", "older"))

    assert "would start now" in deploy(newer)
    assert "would start now" in deploy(newer)
    assert "a: it has other versions of node-1.toml" in deploy(older)
    assert "would start now" in deploy(older, "--overwrite")


def test_the_unit_of_an_earlier_release_is_replaced_without_an_objection(nodes):
    path = "/etc/systemd/system/quorate-node@.service"
    text = deployed(nodes[0]).replace(hashlib.sha256(nodes[0].files[path]).hexdigest(), "0" * 64)

    assert objections(nodes, text) == []
    assert plan.changes_of(nodes[0], Found.parse(text), {15}).replaced_paths == [path]


def test_a_node_may_write_to_its_test_directory(directory, tmp_path):
    path = shutil.copytree(directory, tmp_path / "cluster") / "node-1.toml"
    path.write_text(path.read_text().replace("[backups]\n", '[backups]\ntest_directory = "/mnt/scratch"\n'))

    files = read_nodes(path.parent, build=b"")[0].files

    assert b"ReadWritePaths=/mnt/scratch\n" in files["/etc/systemd/system/quorate-node@.service.d/paths.conf"]


@pytest.mark.parametrize(("has_backups", "is_rewritten"), [(False, False), (True, False), (True, True)])
def test_empty_hosts_found_no_cluster_beside_its_backups(tmp_path, monkeypatch, has_backups, is_rewritten):
    """The hosts are pretended, except for the program that looks into the repository."""

    def run(host, action, inputs, _files=None):
        actions.append(action)
        if action == "as_node":
            module = ["-m", "quorate.cli.deploy.on_host", inputs["task"], directory / f"node-{host.wanted.node}.toml"]
            return subprocess.check_output([sys.executable, *module], text=True)
        if action == "start":
            raise UsageError("it would start now")
        return f"{FRESH}has backups\nhas program\nmachine {host.wanted.host}"

    directory, repository, actions = tmp_path / "cluster", tmp_path / "repository", []
    (repository / "backups").mkdir(parents=True)
    if has_backups:
        open_objects(str(repository)).create("backups/00000001", b"")
    CliRunner().invoke(app, ["init", str(directory), "--hosts", "a,b,c", "--backups", str(repository)])
    if is_rewritten:
        CliRunner().invoke(app, ["init", str(directory), "--for-restore", "1,2,3"])
    monkeypatch.setattr(Host, "_run", run)

    error = CliRunner().invoke(app, ["deploy", str(directory)]).exception

    assert ("--restore" in str(error), "start" in actions) == (has_backups, not has_backups)


def test_the_directory_knows_which_node_a_new_one_replaces(directory, tmp_path):
    copy = shutil.copytree(directory, tmp_path / "cluster")
    write_next_node(copy, "d", 2)
    write_next_node(copy, "e")

    assert [predecessors_of(copy, node) for node in range(1, 6)] == [[], [], [], [2], []]


def test_the_key_of_the_authority_never_leaves_this_machine(directory, tmp_path):
    copy = shutil.copytree(directory, tmp_path / "cluster")
    (copy / "node-1.toml").write_text((copy / "node-1.toml").read_text().replace("node-1.key", "ca.key"))

    with pytest.raises(UsageError, match="must stay with the administrator"):
        read_nodes(copy, build=b"")


def test_env_works_on_the_machine_of_the_operator(directory):
    script = f'. {directory}/env; echo "$QUORATE_HTTP $QUORATE_BACKUPS $AWS_SECRET_ACCESS_KEY"'

    def printed(**variables):
        return subprocess.check_output(["sh", "-c", script], env={"PATH": os.environ["PATH"], **variables}, text=True)

    assert printed() == "https://a:7180 s3://acme/q se$cret/+ x\n"
    assert printed(AWS_ACCESS_KEY_ID="own", AWS_SECRET_ACCESS_KEY="own").endswith(" own\n")


def test_the_nodes_get_no_keys_unless_asked_for_and_never_temporary_ones(tmp_path):
    with pytest.raises(UsageError, match="not temporary ones"):
        init(tmp_path, variables=KEYS | {"AWS_SESSION_TOKEN": "soon over"})
    assert "Add AWS_ACCESS_KEY_ID" in init(tmp_path, copies_keys=False)
    assert "AWS_SECRET_ACCESS_KEY" not in (tmp_path / "s3-env").read_text()


def test_the_file_for_prometheus_is_valid_and_follows_the_nodes(directory, tmp_path):
    copy = shutil.copytree(directory, tmp_path / "cluster")
    CliRunner().invoke(app, ["init", str(copy), "--add", "d", "--replace", "2"], catch_exceptions=False)

    subprocess.run([program("promtool", package="prometheus"), "check", "config", copy / "prometheus.yml"], check=True)
    assert json.loads((copy / "prometheus-targets.json").read_text()) == [{"targets": ["a:7180", "c:7180", "d:7180"]}]
    assert [wanted.host for wanted in read_nodes(copy, build=b"")] == ["a", "c", "d"]


def test_a_quorate_that_was_installed_from_a_wheel_packs_the_same_wheel(tmp_path):
    """An installation from a git URL is one from a wheel that pip has built."""
    files = wheel.wheel_files()
    (tmp_path / wheel.WHEEL_NAME).write_bytes(wheel.packed(files))
    options = [
        "--quiet",
        "--no-deps",
        "--no-index",
        "--no-compile",
        "--ignore-installed",
        "--prefix",
        tmp_path / "prefix",
    ]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, tmp_path / wheel.WHEEL_NAME], check=True)
    [packages] = tmp_path.glob("prefix/**/site-packages")
    code = "from quorate.cli.deploy import wheel; print(wheel.__file__, wheel.record_of(wheel.wheel_files()).decode())"

    printed = subprocess.check_output([sys.executable, "-c", code], env=os.environ | {"PYTHONPATH": str(packages)})

    file, _, record = printed.partition(b" ")
    assert file.startswith(bytes(packages))
    assert record == wheel.record_of(files) + b"\n"
    assert b"share/quorate/deploy/install.sh" in record
    assert b"cli/deploy/host.sh" in record
