"""The proof that a callback of `on_commit` only makes one call; see `django/tickets/callbacks.py`."""

import collections
import datetime as dt
import functools
import random
import types
import uuid

import pytest
from django.utils.functional import SimpleLazyObject

from quorate.django.tickets.callbacks import find_only_call, is_plain

# Expressions that only read what is stored, and those that run code or could decide something.
STORED = ["7", "'text'", "number", "order.id", "order.owner.id", "row['id']", "ids[0]", "str(order.uuid)", "user.id"]
STORED += ["module.order.id", "None", "order.slots.id"]
ACTIVE = ["order.total", "order.count()", "helper()", "lazy.id", "counted['id']", "order + 1", "f'{order}'"]
ACTIVE += ["str(order)", "(1 if order else 2)", "(order is None)", "(order == 1)", "(not order)", "[*order]"]
ACTIVE += ["(number or 1)", "[one for one in ids]", "(other := 1)", "order.missing", "(1 in order)", "len(ids)"]
SHAPES = ["{}", "[{}, 1]", "({},)", "{{'key': {}}}"]
CALLS = ["task.delay({})", "task.delay(1, key={})", "module.task.delay(*ids, {})", "task.delay({}, **row)"]


class Slots:
    __slots__ = ("id",)


class World:
    """The names that a callback sees. `effects` has each run of the application's code."""

    def __init__(self):
        effects = self.effects = []
        published = self.published = []

        def effect(*_args):
            effects.append("effect")
            return 1

        class Task:
            def delay(self, *args, **kwargs):
                published.append((args, kwargs))

        class Order:
            total = property(effect)
            count = __add__ = __eq__ = __contains__ = __getattr__ = __hash__ = effect

            def __bool__(self):
                return bool(effect())

            def __iter__(self):
                return iter([effect()])

            def __str__(self):
                return str(effect())

        order = Order()
        vars(order).update(id=3, uuid=uuid.UUID(int=4), owner=types.SimpleNamespace(id=5), slots=Slots())
        order.slots.id = 6
        user = SimpleLazyObject(lambda: types.SimpleNamespace(id=8))
        assert user.id == 8
        module = types.ModuleType("tasks")
        vars(module).update(task=Task(), order=order)
        self.names = {"task": module.task, "module": module, "order": order, "user": user, "helper": effect}
        self.names |= {"number": 2, "row": {"id": 9}, "ids": [10, 11], "counted": collections.defaultdict(effect)}
        self.names["lazy"] = SimpleLazyObject(lambda: types.SimpleNamespace(id=effect()))

    def callback(self, body, scope):
        names = ", ".join(self.names)
        if scope == "globals":
            return eval(f"lambda: {body}", dict(self.names))
        defaults = ", ".join(f"{name}={name}" for name in self.names) if scope == "defaults" else ""
        return eval(f"lambda {names}: lambda {defaults}: {body}", {})(**self.names)


@pytest.mark.parametrize("scope", ["globals", "cells", "defaults"])
def test_a_generated_callback_is_proved_if_and_only_if_it_only_reads_and_no_code_runs_early(scope):
    rng = random.Random(scope)
    for atom in (STORED + ACTIVE) * 4:
        parts = [rng.choice(SHAPES).format(one) for one in (atom, rng.choice(STORED))]
        body = rng.choice(CALLS).format(f"[{', '.join(rng.sample(parts, 2))}]")
        world = World()
        callback = world.callback(body, scope)

        call = find_only_call(callback)

        assert (world.effects, world.published, call is not None) == ([], [], atom in STORED), body
        if call is not None:
            callback()
            assert world.published == [(call.args, call.kwargs)], body


@pytest.mark.parametrize(
    "body",
    ["task.delay(1); task.delay(2)", "task.delay(1).forget()", "order.id = 1; task.delay()", "task.delay(); raise"],
)
def test_a_function_that_does_more_is_not_proved(body):
    world = World()
    exec(f"def callback(): {body}", world.names)

    assert (find_only_call(world.names["callback"]), world.published, world.names["order"].id) == (None, [], 3)


def test_a_partial_and_a_bound_method_show_their_call():
    delay = World().names["task"].delay

    assert find_only_call(functools.partial(delay, 1, key=2)) == (delay, (1,), {"key": 2})
    assert find_only_call(delay) == (delay, (), {})
    assert find_only_call(functools.partial(print, 1)) is None


def test_only_values_without_code_of_their_own_are_plain():
    world = World()
    endless = []
    endless.append(endless)

    assert is_plain([1, {"at": (dt.date.min, uuid.UUID(int=1), None)}])
    assert [is_plain([value]) for value in (world.names["order"], world.names["lazy"], iter([]), endless)] == [
        False
    ] * 4
    assert world.effects == []
