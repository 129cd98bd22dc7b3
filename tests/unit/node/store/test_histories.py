"""QUORATE.EXTEND appends only for the holder of a tenure, and only to the version that it names."""

import itertools

import pytest

from quorate.node.store import Command, KeyValueStore, MemoryBase


@pytest.fixture
def run():
    store, indexes = KeyValueStore(MemoryBase()), itertools.count(1)

    def run(line):
        return store.apply(next(indexes), 1000, [Command(0, line.encode().split())])[0]

    assert run("QUORATE.TAKE worker me 1000") == 1
    run("RPUSH history first")
    run("SET text v")
    return run


def test_it_returns_the_new_version_and_the_first_input_and_is_not_applied_twice(run):
    [version] = run("QUORATE.VERSIONS history")
    newer, first = run(f"QUORATE.EXTEND worker 1 history {version} inbox a b")
    assert ([newer], first) == (run("QUORATE.VERSIONS history"), None)
    assert run(f"QUORATE.EXTEND worker 1 history {version} inbox a b").code == "CONFLICT"
    run("RPUSH inbox x y")
    assert run(f"QUORATE.EXTEND worker 1 history {newer} inbox c")[1] == b"x"
    assert run("LRANGE history 0 -1") == [b"first", b"a", b"b", b"c"]


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        ("worker 2 history {} inbox a", "FENCED"),
        ("other 1 history {} inbox a", "FENCED"),
        ("worker 1 history {} text a", "WRONGTYPE"),
        ("worker 1 history x inbox a", "ERR"),
        ("worker 1 history {} inbox", "ERR"),
    ],
)
def test_a_refusal_changes_nothing(run, arguments, code):
    [version] = run("QUORATE.VERSIONS history")
    assert run("QUORATE.EXTEND " + arguments.format(version)).code == code
    assert (run("LRANGE history 0 -1"), run("QUORATE.VERSIONS history")) == ([b"first"], [version])
