"""Keyword arguments of workflows."""

from datetime import date
from math import inf

import msgspec
import pytest

from quorate.kernel.errors import BadPayload, UsageError
from quorate.races.cluster import Fleet
from quorate.services.workflows import Workflow, continue_as_new, step, workflow
from quorate.sim import World


@step
async def describe(**values: object) -> str:
    return repr(values)


@workflow
async def child(*days: date, id: float, **more: date) -> str:  # noqa: A002
    return await describe(self=days[1].day, id=id, name=more["days"].day)


@workflow
async def parent(day: date, *, id: float = 0, again: bool = False) -> str:  # noqa: A002
    if again:
        continue_as_new(day=day, id=id)
    return await child(day, day, id=id, days=day)


DAY = date(2026, 1, 2)


@pytest.mark.slow
def test_keywords_reach_runs_children_and_steps_with_their_types():
    async def main(db):
        db.workflow_worker(parent, child)
        run = await db.start(parent.bind(DAY, id=inf, again=True), id="r")
        assert await run == "{'self': 2, 'id': inf, 'name': 2}"
        assert await run.arguments() == ([], {"day": "2026-01-02", "id": inf})
        assert "'id': 0" in await (await db.start(parent, day=DAY, id="s"))
        for error, text, call in (
            (BadPayload, "'again'", lambda: db.start(parent, DAY, again="yes")),
            (UsageError, "unexpected keyword", lambda: db.signal_with_start(parent, DAY, id="t", signal="s", late=1)),
            (UsageError, r"child.bind\(id=", lambda: db.start(child, id="t")),
            (UsageError, "all arguments", lambda: db.start(parent.bind(DAY), again=True)),
        ):
            with pytest.raises(error, match=text):
                await call()

    with World(1) as world:
        Fleet(world).run(main)


def test_the_last_release_reads_positional_arguments_and_cannot_drop_keywords():
    assert msgspec.json.decode(parent.encode_arguments([DAY]), type=list) == ["2026-01-02"]
    with pytest.raises(msgspec.ValidationError):
        msgspec.json.decode(parent.encode_arguments([DAY], {"again": True}), type=list)


def test_annotations_of_the_last_release_are_accepted():
    assert Workflow[str, int, date] == Workflow[str, [int, date]]
    assert Workflow[str] == Workflow[str, []]
