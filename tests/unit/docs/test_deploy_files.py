"""The files for deployment and release stay in step with the code."""

import re
import runpy
import shlex
import tomllib
from pathlib import Path

import pytest
import typer
import yaml
from typer.testing import CliRunner

from quorate import __version__
from quorate.cli import app
from quorate.node.doors.http.gate import _PUBLIC
from quorate.node.doors.http.metrics import _JOB_STATES
from quorate.node.process.config_file import load_config

ROOT = Path(__file__).parents[3]
PAGE = "".join(
    (ROOT / "docs" / "operations" / name).read_text() for name in ("deployment.md", "containers.md", "kubernetes.md")
)


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    copy = tmp_path_factory.mktemp("files") / "copy"
    assert CliRunner().invoke(app, ["cluster", "files", str(copy)]).exit_code == 0
    return {path.name: path.read_text() for path in (copy / "deploy").rglob("*") if path.is_file()}


def test_commands_variables_and_versions_are_current(files):
    text = re.sub(r"(?m)^#.*", "", "\n".join(files.values()))
    lines = re.findall(r"(?:bin/|'|&& |\|\| )quorate ([a-z].*?)(?= &&|['\"]\]|\n)", text)
    lines += [
        line.replace(",", "") for line in re.findall(r'\[(?:"quorate", )?("?(?:serve|cluster\W+health).*)\]', text)
    ]
    assert len(lines) == 5
    variables = {parameter.envvar for parameter in typer.main.get_command(app).commands["sql"].params}
    for line in lines:
        command, words = typer.main.get_command(app), shlex.split(line)
        while hasattr(command, "commands"):
            command = command.commands[words.pop(0)]
        command.make_context(line, words, default_map={"config": "node.toml"})
        variables |= {parameter.envvar for parameter in command.params}
    assert set(re.findall(r"QUORATE_\w+", text)) <= variables
    assert set(re.findall(r"(?:quorate[:-]|quorate_db-|newTag: )(\d+\.\d+\.\d+)", text + PAGE)) == {__version__}


@pytest.mark.slow
def test_each_pod_gets_the_files_address_and_ports_of_its_node(files, tmp_path):
    hosts = re.search(r"--hosts (quorate-0\S+)", PAGE)[1]
    CliRunner().invoke(app, ["init", str(tmp_path / "cluster"), "--hosts", hosts, "--backups=none", "--run-postgresql"])
    kustomization = yaml.safe_load(files["kustomization.yaml"].replace("# cluster/postgresql", "cluster/postgresql"))
    for secret in kustomization["secretGenerator"]:
        (tmp_path / secret["name"]).mkdir()
        for name, _, source in (entry.rpartition("=") for entry in secret.get("files", ())):
            (tmp_path / secret["name"] / (name or Path(source).name)).hardlink_to(tmp_path / source)
    *_, nodes = yaml.safe_load_all(files["nodes.yaml"])
    spec = nodes["spec"]
    (container,) = spec["template"]["spec"]["containers"]
    for index in range(spec["replicas"]):
        pod = f"{nodes['metadata']['name']}-{index}"
        config = load_config(tmp_path / "quorate-nodes" / f"{pod}.toml")
        assert config.peers[config.node] == f"{pod}.{spec['serviceName']}.{kustomization['namespace']}.svc:7100"
        assert all(Path(file).exists() for file in (*config.tls.files, config.backups.key, config.postgresql.key))
        assert config.data == container["volumeMounts"][0]["mountPath"]
        ports = [f"0.0.0.0:{port['containerPort']}" for port in container["ports"]]
        assert ports == [config.listen.redis, config.listen.peer, config.listen.http, *config.postgresql.addresses[:2]]
        assert f"QUORATE_AT={','.join(config.redis.values())}\n" in files["kustomization.yaml"]


def test_each_container_keeps_the_note_of_its_founding_apart_from_its_data(files):
    """Its configuration is read-only, so the note would be lost with the container."""
    place = re.search(r"ENV CACHE_DIRECTORY=(\S+)", files["Dockerfile"])[1]
    assert re.search(f"install -d -o quorate .*{place} ", files["Dockerfile"])
    compose = yaml.safe_load(files["compose.yaml"])
    assert "notes" in compose["volumes"]
    assert all(f"notes:{place}" in compose["services"][f"node-{number}"]["volumes"] for number in (1, 2, 3))
    *_, nodes = yaml.safe_load_all(files["nodes.yaml"])
    (container,) = nodes["spec"]["template"]["spec"]["containers"]
    assert {"name": "notes", "mountPath": place} in container["volumeMounts"]
    assert [claim["metadata"]["name"] for claim in nodes["spec"]["volumeClaimTemplates"]] == ["data", "notes"]


def test_a_pod_that_waits_for_a_restore_has_no_arguments_and_no_probes(files):
    *_, nodes = yaml.safe_load_all(files["nodes.yaml"])
    (container,) = nodes["spec"]["template"]["spec"]["containers"]
    removed = {Path(step["path"]).name for step in yaml.safe_load(files["waiting.json"]) if step["op"] == "remove"}
    assert removed == {key for key in container if key == "args" or key.endswith("Probe")}


def test_a_pod_reaches_all_ports_of_the_nodes_and_its_bucket(files):
    policy = yaml.safe_load(files["network-policy.yaml"])["spec"]
    own = {"podSelector": policy["podSelector"]}

    def ports(kind, side):
        return {port["port"] for rule in policy[kind] if own in rule.get(side, [own]) for port in rule["ports"]}

    assert ports("ingress", "from") == {5432, 6380, 7100, 7180, 7280}
    assert ports("egress", "to") == {5432, 6380, 7100, 7180, 7280, 443, 53}


def test_probes_and_the_autoscaler_ask_for_what_the_http_port_serves(files):
    source = "".join(path.read_text() for path in (ROOT / "src/quorate/node/doors/http").glob("*.py"))
    metric, states = re.search(r'quorate_(\w+)\{.*state=~"(.*)"', files["workers.yaml"]).groups()
    assert all(f'"{name}"' in source for name in [metric, *re.findall(r"path: (/[\w-]+)", files["nodes.yaml"])])
    assert set(re.findall(r"path: /([\w-]+)", files["nodes.yaml"])) <= set(_PUBLIC)
    assert set(states.split("|")) <= set(_JOB_STATES)


def test_every_extra_is_documented_and_part_of_all():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert set(re.findall(r"(\w+)[,\]]", str(extras["all"] + extras["lab"]))) == extras.keys() - {"all"}
    page = (ROOT / "docs" / "start" / "installation.md").read_text()
    assert [name for name in extras if f"`{name}`" not in page] == []


def test_a_release_needs_notes_for_its_version():
    notes = runpy.run_path(str(ROOT / "tools" / "release.py"))["release_notes"]
    changelog = (ROOT / "CHANGELOG.md").read_text()
    assert "\n## " not in notes(changelog, __version__)
    with pytest.raises(SystemExit, match="must describe"):
        notes(changelog, "0.1.0")
