"""`quorate cluster reload` passes a node that is down, and stops at one that refuses its file."""

import pytest
import typer
from typer.testing import CliRunner

from quorate.cli.access import Access
from quorate.cli.rollout import reload
from quorate.kernel.errors import Refused, Unreachable


@pytest.mark.parametrize(("error", "continues"), [(Unreachable, True), (Refused, False)])
def test_only_a_refusal_keeps_later_nodes_from_reloading(monkeypatch, error, continues):
    def ask(access, *_args, **_options):
        if access.at == "127.0.0.1:1":
            raise error("no")
        return b"changed"

    monkeypatch.setattr(Access, "ask", ask)
    app = typer.Typer()
    app.command()(reload)
    result = CliRunner().invoke(app, ["--at", "127.0.0.1:1,127.0.0.1:2", "--admin-password", "secret"])
    assert isinstance(result.exception, error)
    assert ("127.0.0.1:2: changed" in result.stdout) == continues
