"""The steps of docs/operations/security.md with real nodes, the command line and redis-py."""

import re
import signal
from pathlib import Path

import pytest
import redis
from typer.testing import CliRunner

from quorate.cli.app import app
from tests.contract.conftest import ADMIN_PASSWORD, RealCluster

ROOT = Path(__file__).parents[2]


def test_the_threat_model_names_existing_tests():
    sources = "".join(path.read_text() for path in (ROOT / "tests").rglob("test_*.py"))
    names = re.findall(r"`(test_\w+)`", (ROOT / "docs" / "operations/threat-model.md").read_text())
    assert names
    assert [name for name in names if f"def {name}(" not in sources] == []


@pytest.mark.real
@pytest.mark.slow
def test_users_and_the_trail_survive_a_kill(tmp_path):
    def quorate(line, text=None):
        env = {"QUORATE_ADMIN_PASSWORD": ADMIN_PASSWORD, "QUORATE_TRAIL_KEY": "k" * 16}
        result = CliRunner().invoke(app, line.split(), input=text, env=env, catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.stdout.strip()

    users = f'default = "off", root = "on +@all #{quorate("security users hash", "pw")}"'
    cluster = RealCluster(tmp_path, 1, extra=f'[access]\ntrail_key = "{"k" * 16}"\nusers = {{ {users} }}')
    node = cluster.nodes[1]
    try:
        cluster.start()
        quorate(f"security users set shop --at {node.redis} --new-password on +@all -@admin -hset ~shop:*", "pw\n")
        head = quorate(f"security trail head --at {node.redis}").split()[1]
        node.end(signal.SIGKILL)
        cluster.start()
        with (
            redis.from_url(f"redis://shop:pw@{node.redis}", socket_timeout=120) as shop,
            redis.from_url(f"redis://root:pw@{node.redis}", socket_timeout=120) as root,
        ):
            assert shop.set("shop:1", 1)
            with pytest.raises(redis.exceptions.NoPermissionError):
                shop.get("other")
            assert root.acl_log()[0]["object"] == "other"
            assert root.acl_getuser("shop")["commands"] == ["-hset"]
        quorate(f"security users delete shop --at {node.redis}")
        assert "shop" not in quorate(f"security users list --at {node.redis}")
        assert "intact" in quorate(f"security trail verify {node.data} --head {head}")
    finally:
        cluster.stop()
