"""A backup has the subscription of a move, with the login of the source."""

import re
import subprocess

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from quorate.base.runtime import free_address
from tests.contract.drill import postgresql_rig as drill
from tests.contract.live_import.sites import Site, running_source
from tests.contract.supervisor.conftest import PROGRAMS
from tests.contract.supervisor.test_backups import new_original

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize("programs", PROGRAMS.values(), ids=PROGRAMS)
def test_a_restored_cluster_never_continues_a_move(programs):
    port = free_address().port
    with new_original(programs, test_every="") as original, running_source(programs, "127.0.0.1", port) as source:

        def command(site, *words, status=0):
            variables = original.variables | {"QUORATE_AT": site.at, "PATH": f"{original.programs.directory}:/usr/bin"}
            line = drill.quorate_command("postgresql", *words)
            done = subprocess.run(line, env=variables, capture_output=True, text=True, timeout=180, check=False)
            assert done.returncode == status, done.stdout + done.stderr
            return done.stdout + done.stderr

        site = Site(None, source, "shop")
        site.create("SELECT")
        original.site._replace(database=site.url()).shop("create")
        with site.old() as old:
            old.execute("DROP TABLE effects, relay")
        original.site._replace(database=site.url()).shop("order", "first")
        url = re.search(r"(?m)^postgresql://\S+", command(original.site, "import", "--live", "--one-way", site.url()))[
            0
        ]
        original.archived_us()
        with original.restored() as restored, site.old() as old:
            old.execute("INSERT INTO orders VALUES ('second')")
            with psycopg.connect(url, port=conninfo_to_dict(restored.database)["port"], autocommit=True) as copy:
                assert copy.execute("SELECT count(*) FROM pg_subscription").fetchone() == (0,)
                binding = "SELECT cluster FROM quorate_binding"
                assert copy.execute(binding).fetchone() != old.execute(binding).fetchone(), "its tickets are rebound"
                with pytest.raises(psycopg.errors.ReadOnlySqlTransaction, match="restored from the time of a move"):
                    copy.execute("DELETE FROM orders")
                for name in ("switch", "back", "finish", "abandon"):
                    assert "never continues it" in command(restored, "move", name, "shop", status=1)
                assert "--source-is-stopped" in command(restored, "move", "force-finish", "shop", status=1)
                command(restored, "move", "force-finish", "shop", "--source-is-stopped")
                assert copy.execute("INSERT INTO orders VALUES ('third') RETURNING id").fetchone()[0] > 1_000_000
        assert "equal on both sides" in command(original.site, "move", "compare", "shop")
