"""A restore says how to keep the old nodes from serving, whenever enough of them may be left for a majority."""

import pytest

from quorate.cli.backup_old_nodes import steps_against_old_nodes

RUNNING = {1: "db1:6380", 2: "db2:6380", 3: "db3:6380"}
STOPPED = dict.fromkeys(RUNNING, "")


@pytest.mark.parametrize(
    ("old", "new", "names"),
    [
        (STOPPED, {3: "db3:6380"}, "1, 2"),
        (RUNNING, {3: "db3:6380", 4: "db4:6380", 5: "db5:6380"}, "1 (db1:6380), 2 (db2:6380)"),
        (RUNNING, {1: "db4:6380", 2: "db5:6380", 3: "db3:6380"}, "1 (db1:6380), 2 (db2:6380)"),
        (STOPPED, RUNNING, "1, 2, 3"),
    ],
)
def test_the_nodes_that_could_form_a_majority_are_named(old, new, names):
    warning, *steps = steps_against_old_nodes(old, new)

    assert f"the old nodes {names} run" in warning
    assert "also in DNS" in steps[0]


def test_the_applications_keep_their_passwords():
    _warning, *steps = steps_against_old_nodes(RUNNING, {3: "db3:6380"})

    assert steps
    assert "password" not in "".join(steps)


@pytest.mark.parametrize("new", [RUNNING, {1: "db1:6380", 2: "db2:6380"}, RUNNING | {3: "db4:6380"}])
def test_a_minority_that_is_left_needs_no_step(new):
    assert list(steps_against_old_nodes(RUNNING, new)) == []
