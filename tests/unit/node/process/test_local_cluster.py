"""A local cluster continues while single nodes exit."""

import io
import subprocess
import sys
from pathlib import Path

import pytest
from rich.console import Console

from quorate.node.process.running import _watch_nodes


class Lines(io.StringIO):
    """A terminal. The report about the first node makes the second one exit."""

    def __init__(self, second: "subprocess.Popen[bytes]") -> None:
        super().__init__()
        self.second = second

    def write(self, text: str) -> int:
        if "status 3" in text:
            assert self.second.poll() is None, "the other node continues"
            assert self.second.stdin is not None
            self.second.stdin.close()
        return super().write(text)


@pytest.mark.slow
@pytest.mark.real
def test_the_other_nodes_continue_when_one_exits(tmp_path: Path) -> None:
    """Users of `quorate up` kill nodes to see what happens."""
    first = subprocess.Popen([sys.executable, "-c", "raise SystemExit(3)"])
    second = subprocess.Popen([sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE)
    said = Lines(second)
    paths = [tmp_path / "node-1.toml", tmp_path / "node-2.toml"]
    assert _watch_nodes([first, second], paths, Console(file=said)) == 1
    assert said.getvalue().count("to start it again: quorate serve --config") == 2
    assert "status 0" in said.getvalue()
