"""The text of users is printed as it is."""

import io
import json
import re
import sys
from pathlib import Path

import pytest
from rich.table import Table
from rich.text import Text
from typer.testing import CliRunner

import quorate
from quorate.cli import app
from quorate.cli.console import Console
from quorate.cli.output import echo, escape_unencodable

SHOWN = {name: name for name in ("shop:email:high", "[red]a[/b]", "a\\[b]", "x" * 128, "two words " * 12 + "é日本")}
SHOWN["a\x1b[2Jb\r\a\x9b"] = "a\\u001b[2Jb\\u000d\\u0007\\u009b"


def table_with(cell):
    table = Table("name", "count", box=None)
    table.add_row(cell, "1")
    return table


@pytest.mark.parametrize("name", SHOWN)
def test_lines_and_cells_reach_a_pipe_whole(name, capsys):
    echo(name)
    Console().print(name)
    Console().print(table_with(name))
    assert capsys.readouterr().out.count(SHOWN[name]) == 3


def test_a_terminal_gets_all_of_a_long_cell_and_none_of_its_control_characters(capsys, monkeypatch):
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    monkeypatch.setenv("COLUMNS", "40")
    Console().print(table_with(Text("x" * 128 + "\x1b[2J")))
    output = capsys.readouterr().out
    assert (output.count("x"), "x" * 41 in output, "\x1b[2J" in output) == (128, False, False)


def test_a_line_of_json_keeps_its_meaning(capsys):
    echo(json.dumps(list(SHOWN), ensure_ascii=False))
    assert json.loads(capsys.readouterr().out) == list(SHOWN)


def test_a_character_that_the_encoding_lacks_is_escaped(monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(data := io.BytesIO(), "latin-1"))
    escape_unencodable()
    echo("é日")
    assert data.getvalue() == b"\xe9\\u65e5\n"


def test_a_finding_names_the_value_of_the_history(tmp_path):
    events = [{"process": 1, "type": kind, "f": "read", "value": "a:email:b"} for kind in ("invoke", "ok")]
    (path := tmp_path / "history").write_text("\n".join(map(json.dumps, events)))
    assert "a:email:b" in CliRunner().invoke(app, ["lab", "check", str(path), "--model", "register"]).output


def test_no_command_has_another_console_or_relies_on_markup():
    for path in Path(quorate.__file__).parent.rglob("*.py"):
        text = path.read_text("utf-8")
        assert path.parent.name != "cli" or "from rich.console import Console" not in text, path
        assert "onsole" not in text or not re.search(r"\[/\]|\"\[(red|bold)|rich\.markup", text), path
