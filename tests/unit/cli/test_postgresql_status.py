"""The exit status of `quorate postgresql status`."""

import msgspec
import pytest
from typer.testing import CliRunner

from quorate.base.common.backend import PostgresqlInfo, PostgresqlLoad
from quorate.cli import postgresql_status
from quorate.cli.app import app
from quorate.postgresql.record import Entry
from tests.unit.cli.test_status_problems import postgresql


@pytest.mark.parametrize(("refusing_node", "exit_code"), [(None, 0), (1, 1), (2, 0)])
def test_postgresql_does_not_serve_while_the_port_of_its_primary_refuses(monkeypatch, refusing_node, exit_code):
    def status_of(node):
        refusal = "no majority confirms its commits" if node == refusing_node else ""
        load = PostgresqlLoad(replay_lag_bytes={2: 0})
        info = PostgresqlInfo(primary=1, members=(1, 2), is_serving=True, load=load, port_refusal=refusal)
        return {"node": node, "postgresql": msgspec.to_builtins(info), "backups": "", "backup_problems": []}

    monkeypatch.setattr(postgresql_status, "ask_all", lambda _access: {node: status_of(node) for node in (1, 2)})

    result = CliRunner().invoke(app, ["postgresql", "status"])

    assert "the primary is on node 1" in result.output, result.exception
    assert result.exit_code == exit_code


@pytest.mark.parametrize(("short_nodes", "exit_code"), [((), 0), ((3,), 0), ((1,), 1), ((2, 3), 1)])
def test_a_primary_that_is_read_only_for_lack_of_space_fails_it(monkeypatch, short_nodes, exit_code):
    entries = {node: Entry("", "", is_short_of_space=node in short_nodes) for node in (1, 2, 3)}
    monkeypatch.setattr(postgresql_status, "ask_all", lambda _access: {1: postgresql(record={"nodes": entries})})

    result = CliRunner().invoke(app, ["postgresql", "status"])

    assert (result.exit_code, "but is read-only" in result.output) == (exit_code, bool(exit_code)), result.exception
