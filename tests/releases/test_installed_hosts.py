"""`quorate deploy` on hosts that were installed by hand from the files of release 0.4.0."""

import hashlib

import pytest

from quorate.cli.deploy import plan
from quorate.cli.deploy.hosts import Found
from quorate.cli.deploy.nodes import read_nodes
from tests.releases.trees import FIFTH, run_python, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_an_upgrade_replaces_the_unit_but_keeps_a_file_that_was_edited_on_its_host(tmp_path):
    tree = source_tree(FIFTH)
    directory = tmp_path / "cluster"
    run_python(tree, "-m", "quorate", "init", str(directory), "--hosts", "a,b,c", "--backups", "none")
    for path in directory.glob("node-*.toml"):  # the step of the changelog
        path.write_text(path.read_text().replace("[backups]\n", "[backups]\nwanted = false\n"))
    wanted = read_nodes(directory, build=b"")[0]
    names = ("node-1.toml", "node-1.pem", "node-1.key", "ca.pem", "backup-key")
    files = {f"/etc/quorate/{name}": (directory / name).read_bytes() for name in names}
    files["/etc/systemd/system/quorate-node@.service"] = b"the unit of that release"

    def found():
        lines = [f"file {hashlib.sha256(content).hexdigest()}  {path}" for path, content in files.items()]
        return Found.parse("\n".join([*lines, "has systemd", "has venv", "free-kib 50000000"]))

    assert list(plan.objections([wanted], [found()], set())) == []
    assert plan.changes_of(wanted, found(), set()).replaced_paths == ["/etc/systemd/system/quorate-node@.service"]

    files["/etc/quorate/node-1.toml"] += b'\n[access.users]\ndefault = "off"\n'

    [objection] = plan.objections([wanted], [found()], set())
    assert "other versions of node-1.toml" in objection
