"""Every example runs and prints what its docstring says; so do those on the page about SQL databases."""

import asyncio
import inspect
import re
import runpy
import textwrap
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]
EXAMPLES = {path.stem: path for path in sorted((ROOT / "examples").glob("*.py"))}
ON_DATABASE = ("counters", "event_sourcing", "fenced_lock", "leader_election", "transaction", "watch")

pytestmark = [pytest.mark.real, pytest.mark.slow]


def load(name: str) -> dict[str, Any]:
    return runpy.run_path(str(EXAMPLES[name]), run_name="example")


def promised(example: dict[str, Any]) -> str:
    """What the docstring says under "Prints:"."""
    _, _, rest = inspect.cleandoc(example["__doc__"]).partition("Prints:\n")
    block = rest.split("\n\n")[0].rstrip("\n")
    assert block, "an example says what it prints"
    return textwrap.dedent(block) + "\n"


def test_every_example_is_run_by_a_test() -> None:
    """A new example needs a test here."""
    assert sorted(EXAMPLES) == sorted([*ON_DATABASE, "edge_node", "embedded", "redis_client", "resilient_calls"])


@pytest.mark.parametrize("name", [*ON_DATABASE, "edge_node", "resilient_calls"])
def test_an_example_prints_what_it_says_on_an_embedded_store(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Without an address an example opens a store of its own, if it needs one."""
    example = load(name)

    asyncio.run(example["main"]())

    assert capsys.readouterr().out == promised(example)


def test_the_examples_print_the_same_on_a_cluster(shared_cluster: Any, capsys: pytest.CaptureFixture[str]) -> None:
    """One API: a cluster behind an address behaves as the embedded store does."""
    for name in ON_DATABASE:
        example = load(name)

        asyncio.run(example["main"](shared_cluster.url))

        assert capsys.readouterr().out == promised(example), name


def test_the_embedded_store_keeps_its_directory(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """What was written is there when the directory is opened again."""
    example = load("embedded")

    example["main"](str(tmp_path / "data"))

    assert capsys.readouterr().out == promised(example)


def test_a_redis_client_needs_no_change(shared_cluster: Any, capsys: pytest.CaptureFixture[str]) -> None:
    """redis-py, plain and cluster-aware, against two nodes of one cluster."""
    example = load("redis_client")
    first, second, *_ = shared_cluster.at.split(",")

    example["main"](first, second)

    assert capsys.readouterr().out == promised(example)


def test_the_programs_on_the_page_about_databases_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A program that a visitor copies works as it stands, and prints what its comments say."""
    monkeypatch.chdir(tmp_path)
    text = (ROOT / "docs" / "sql" / "databases.md").read_text(encoding="utf-8")
    programs = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    assert any("put_in" in program for program in programs)

    for program in programs:
        exec(compile(program, "databases.md", "exec"), {"__name__": "__main__"})

        expected = re.findall(r"print\(.*\)  # (.*)", program)
        assert expected
        assert capsys.readouterr().out.splitlines() == expected
