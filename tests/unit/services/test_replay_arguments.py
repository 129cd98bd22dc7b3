"""A replay gives no call the result for other arguments, unless a deployment has changed them."""

import contextlib
import os
import subprocess
import sys
import types
from pathlib import Path

import msgspec
import pytest

from quorate.services.workflows import Event, Paused, replay_check
from quorate.services.workflows.interpreter import Interpreter

SETTINGS = """
FEE = 101
def tax(): return 102
def late(): return 103
"""
APP = """
import contextvars, dataclasses, enum, functools, os, re, types
import attrs, msgspec, pydantic, shop_settings
from quorate.services.workflows import *

RATE, TABLE, PATTERN, NAMES = 201, {"a": [202]}, re.compile("203"), list({"a", "b", "c", "d"})
options = types.SimpleNamespace(limit=204)
class Plan(enum.Enum): BASIC = 205
class Model(pydantic.BaseModel): size: int = 206
class Row(msgspec.Struct): size: int = 207
@attrs.define
class Box: size: int = 208
@dataclasses.dataclass
class Order:
    size: int = 209
    @property
    def total(self): return 210
class Pricer:
    def __init__(self, rate): self._rate = rate
    def price(self): return self._rate + 211
pricer = Pricer(212)
@functools.cache
def helper(extra=213): return 214 + extra
bound = functools.partial(helper, 215)
def everything(order):
    from shop_settings import late
    return [RATE, TABLE, PATTERN, sorted(NAMES), options.limit, Plan.BASIC.value, Model(), Row(), Box(), order,
            order.total, pricer.price(), helper(), bound(), shop_settings.FEE, shop_settings.tax(), late()]
def items(): return os.environ["ITEMS"]  # stands for the order of a set

@step
def act(value): return 301
tenant, span = contextvars.ContextVar("tenant"), contextvars.ContextVar("span")
def customer(): return tenant.get()
@step
def bill(): return customer()
@workflow
async def child(value): ...
async def remind(item): await sleep(ord(item))
def declare(captured):
    @workflow
    async def main(order: Order):
        BODY
    return main
main = declare(216)
"""
EVERYTHING = "await act([everything(order), captured, 217])"
LOOP = "for item in items(): await act(item)"


def load(body, old="", new=""):
    for name, source in (("shop_settings", SETTINGS), ("shop_app", APP.replace("BODY", body))):
        module = sys.modules[name] = types.ModuleType(name)
        exec(source.replace(old, new), vars(module))
    return module.main


def advance(main, history=None, count=99):
    """Complete some operations; return the stored history and the defect."""
    events = msgspec.json.decode(history or '[{"type":"started","name":"main","data":[{}]}]', type=list[Event])
    with contextlib.closing(Interpreter(main, events)) as run:
        while run.pending and not run.defect and (count := count - 1) >= 0:
            run.apply(next(iter(run.pending.values()))._event("succeeded"))
        assert run.outcome()[0] != "failed", run.outcome()
        return msgspec.json.encode(run.history), run.defect


@pytest.mark.parametrize(
    "body",
    [
        LOOP,
        "await act(value={'key': [Pricer(items())]})",
        "item = items(); await act(lambda: item)",
        "await act(dict.fromkeys(items()))",
        "item = items(); await step(name='nested')(lambda: item)()",
        "await child(items())",
        "tenant.set(items()); await bill()",
        "await send_signal('other', 'id', 'name', items())",
        "await parallel(act, items(), concurrency=1)",
        "await parallel(act, items(), flat=True)",
        "await parallel(remind, items())",
    ],
)
def test_the_same_code_with_other_arguments_pauses(body, monkeypatch):
    monkeypatch.setenv("ITEMS", "abc")
    history, _ = advance(load(body), count=1)
    assert advance(load(body), history)[1] is None
    monkeypatch.setenv("ITEMS", "cab")
    with pytest.raises(Paused, match="OtherArguments"):
        load(body, "return 301", "return 302\n# a change to a step and a comment do not count").replay(history)


@pytest.mark.parametrize("number", [101, 102, 103, *range(201, 218)])
def test_a_deployment_may_change_arguments_wherever_they_come_from(number):
    body = f"for _ in range(5): {EVERYTHING}"
    history, _ = advance(load(body), count=1)
    history, defect = advance(load(body, str(number), "999"), history, count=1)
    history, old_defect = advance(load(body), history)
    assert (defect, old_defect) == (None, None)
    assert len({one["fingerprint"][-16:] for one in msgspec.json.decode(history) if "fingerprint" in one}) == 2


@pytest.mark.parametrize(("items", "pauses"), [("bacd", True), ("cdab", True), ("bcde", False), ("ABCD", False)])
def test_a_deployment_cannot_reorder_the_recorded_part_of_a_loop(items, pauses, monkeypatch):
    monkeypatch.setenv("ITEMS", "abcd")
    history, _ = advance(load(LOOP), count=1)
    history, defect = advance(load(LOOP.replace("items()", repr(items))), history)
    assert ("changed its order" in str(defect), history.count(b"fingerprint")) == (pauses, 2 if pauses else 4)


@pytest.mark.parametrize(
    ("old", "new", "pauses"),
    [
        ("uuid.uuid4().hex", "uuid.uuid4().hex", True),
        ("name()", "name()", True),
        ("NAME + '!'", "NAME + '!'", True),
        ("list(os.environ['ITEMS'])", "list(os.environ['ITEMS'])", True),
        ("os.environ['ITEMS']", "os.environ['ITEMS']", False),
        ("(640, 480)", "(480, 640)", False),
    ],
)
def test_a_setting_is_deployed_but_a_constant_of_one_process_is_not(old, new, pauses, tmp_path, monkeypatch):
    history = None
    for expression, items in ((old, "ab"), (new, "ba")):
        monkeypatch.setenv("ITEMS", items)
        source = f"import uuid\ndef name(): return uuid.uuid4().hex\nNAME = name()\nVALUE = {expression}\n"
        (path := tmp_path / items).write_text(source)
        main = load("await act(VALUE)", "class Plan", f"__file__ = {str(path)!r}\n{source}class Plan")
        history, defect = advance(main, history)
    assert (defect is not None) == pauses


@pytest.mark.parametrize(
    ("source", "pauses"),
    [
        ("from ids import WORKER as VALUE", True),
        ("from ids import *\nVALUE = WORKER + '!'", True),
        ("import ids\nVALUE = [ids.WORKER]", True),
        ("from ids import make\nVALUE = make()", True),
        ("import ids\nclass Own: ID = ids.make()\ndef value(): return Own.ID", True),
        ("import os\nVALUE = os.environ['HOSTNAME']", True),
        ("from ids import REGION as VALUE", False),
        ("import ids\nVALUE = ids.REGION or ids.make()", False),
        ("import ids\nVALUE = ids.FEE or ids.make()", False),
    ],
)
def test_a_constant_is_followed_into_other_modules(source, pauses, tmp_path, monkeypatch, caplog):
    ids = "import os, uuid\ndef make(): return uuid.uuid4().hex\nWORKER = make()\nREGION = os.getenv('REGION')\nFEE = "
    history = None
    replay_check._warn_once.cache_clear()
    for worker in "12":
        monkeypatch.setenv("HOSTNAME", worker)
        monkeypatch.setenv("REGION", worker)
        for name, text in (("ids", ids + worker), ("own", f"def value(): return VALUE\n{source}")):
            (path := tmp_path / (name + worker)).write_text(text)
            monkeypatch.setitem(sys.modules, name, module := types.ModuleType(name))
            module.__file__ = str(path)
            exec(text, vars(module))
        history, defect = advance(load("import own; await act(own.value())"), history)
    assert (defect is not None, "a constant differs" in caplog.text) == (pauses, not pauses)


@pytest.mark.parametrize("count", [0, 1, 3])
def test_a_variable_that_no_step_names_may_differ_but_not_change_its_order(count, monkeypatch):
    body = "for item in items(): span.set(os.urandom(8)); tenant.set(item); await act(1)"
    monkeypatch.setenv("ITEMS", "abc")
    history, _ = advance(load(body), count=count)
    assert advance(load(body), history)[1] is None
    monkeypatch.setenv("ITEMS", "cab")
    assert "the context variables of" in str(advance(load(body), history)[1])


def test_a_deployment_may_change_a_context_variable():
    body = "tenant.set(RATE); await bill(); await bill(); await bill()"
    assert advance(load(body, "201", "999"), advance(load(body), count=1)[0])[1] is None


def test_a_history_of_an_earlier_release_continues():
    history = '[{"type":"started","name":"main","data":[{}]},{"type":"started","path":"1","kind":"step","name":"act"}]'
    assert advance(load("await act(1)"), history)[1] is None


def test_a_stored_fingerprint_keeps_its_meaning():
    """If this digest changes, raise `code_digests._VERSION`; otherwise an upgrade would pause stored runs."""
    assert b':379ee60b4d10839a"' in advance(load(EVERYTHING))[0]


DIGESTS = f"""
import collections, dataclasses, datetime, decimal, functools, logging, os, pathlib, uuid, numpy
from tests.unit.services.test_replay_arguments import load
from quorate.services.argument_digests import digest_of
print(load({EVERYTHING!r})._code_digest)
from shop_app import Box, Model, Row, act
@dataclasses.dataclass
class Traced:
    name: object
    trace: int = dataclasses.field(default_factory=os.getpid, compare=False)
class Node:
    def __init__(self, name, ring): self.name, self.ring = name, ring; self.cached
    cached = functools.cached_property(lambda self: os.getpid())
for n in (5, 6):
    names, ring = set("abcdef"[:n]), set()
    ring |= {{Node(name, ring) for name in names}}
    for value in (names, dict.fromkeys(sorted(names)), ring, Traced(names), Box(names), Row(names), Model(size=n), n / 7,
                  collections.deque([names]), uuid.UUID(int=n), decimal.Decimal(n), pathlib.Path(str(n)), n << 20000,
                  datetime.datetime(2026, 1, n, tzinfo=datetime.UTC), numpy.arange(n), ValueError(n), bytearray(n),
                  [n, object(), act, logging.getLogger("a"), float("nan")]):
        print(digest_of(value))
"""


@pytest.mark.real
@pytest.mark.slow
def test_digests_differ_between_values_and_not_between_processes():
    first, second = (
        subprocess.check_output(
            [sys.executable, "-c", DIGESTS], env=os.environ | {"PYTHONHASHSEED": seed}, cwd=Path(__file__).parents[3]
        ).split()
        for seed in "12"
    )
    assert first == second
    assert len(set(first)) == len(first) == 37
