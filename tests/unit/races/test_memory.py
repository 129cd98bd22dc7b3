"""A verdict is remembered only while nothing has changed that it depends on. If in doubt, the search runs again."""

import shutil
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from quorate.races.card import Refutation
from quorate.races.finder.memory import Memory
from quorate.races.finder.needs import Changes, Collector, Needs, Usage
from quorate.races.finder.plans import Ending, SearchResult
from quorate.races.finder.sources import Sources
from quorate.races.finder.surroundings import libraries_in, surroundings
from quorate.races.finder.survey import Failure, SurveyCard
from tests.unit.races.test_finder import READ, TAKE, recorded, step, take

pytestmark = pytest.mark.real

FILES = {
    "shop/__init__.py": "",
    "shop/helpers.py": """
import functools
LEVEL = "serializable"
SIZE = 10
TRIES = 3
_store = {}
PAGES = "shop.helpers.Pages"

class Pages:
    size = 1  # of a setting

def only_if(flag):
    def decorate(view):
        @functools.wraps(view)
        def wrapper():
            return flag and view()
        return wrapper
    return decorate

@only_if(False)
def audit():
    return SIZE

def guarded(view):
    return view  # the decorator

@functools.cache
def limit():
    return 3  # the cached

def build():
    return 1  # the built

def store():
    return _store.get("it") or _store.setdefault("it", build())

def recover():
    return 0  # the handler

def unused():
    return TRIES  # the unused

def lock():
    return 0
""",
    "shop/exports.py": "from shop.helpers import *\nfrom shop.helpers import lock as hold\n",
    "shop/receivers.py": "import shop\nshop.connected = True\n",
    "shop/idle.py": "import shop\nshop.idle = True\n",
    "shop/urls.py": """
from shop import receivers, views
def path(*_): ...
urlpatterns = [path("pay", views.pay), path("other", views.other), path("refused", views.refused)]
""",
    "shop/views.py": """
import os, pathlib
from shop import helpers
from shop.exports import SIZE, hold

class App:
    def post(self, path, **options):
        return lambda view: view

app = App()

@app.post("/other", status=200)
def other():
    return 0  # the other view

@helpers.only_if(False)
def refused():
    return 0

class Base:
    def run(self):
        return self._check()

    def _check(self):
        return 0

class Checked(Base):
    def clean(self):
        return 0  # the subclass

@helpers.guarded
def pay():
    "Its docstring stays."
    helpers.store()
    helpers.recover()
    helpers.audit(), Checked().run(), len([SIZE, hold])
    pathlib.Path("query.sql").read_text()
    return 0  # the view

class Form:
    def clean(self):
        return 0  # the method
""",
    "query.sql": "SELECT 1 FOR UPDATE",
    "early.py": "def load():\n    return 0  # the early\n",
    "test_pay.py": "import test_base\ndef test_pay():\n    return 0  # the test\n",
    "test_base.py": "def make():\n    return 0  # the base\n",
    "test_other.py": "import shop\nshop.flag = 0\ndef test_other():\n    return 0  # the other test\n",
}
# An earlier test fills the caches, and the request itself runs only in a fork.
PROCESS = """
import os, pathlib, sys, msgspec, early
from quorate.races.finder.usage import UsageLog
pathlib.Path("../usage").touch()
log = UsageLog(pathlib.Path("../usage"))
import test_pay, test_other
from shop import helpers, urls, views
log.begin_test()
helpers.limit(), helpers.store(), views.other()
log.begin_test()
if not (child := os.fork()):
    log.note_view(views.refused)
    os._exit(views.pay() + (views.pay.__doc__ != "Its docstring stays."))
assert os.waitpid(child, 0)[1] == 0
tests = [os.path.abspath(name) for name in ("test_pay.py", "test_base.py", "test_other.py")]
sys.stdout.write(msgspec.json.encode(log.usage(tests[:1], tests)).decode())
"""
TEST = recorded(take(1))


def write(folder):
    for name, text in FILES.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


@pytest.fixture(scope="module")
def usage(tmp_path_factory):
    folder = write(tmp_path_factory.mktemp("usage") / "project")
    done = subprocess.run([sys.executable, "-c", PROCESS], cwd=folder, stdout=subprocess.PIPE, check=True, timeout=300)
    return msgspec.json.decode(done.stdout, type=Usage)


class Runs:
    def __init__(self, folder, usage):
        self.folder = write(folder)
        self.usage = usage

    def run(self, ending=Ending.HELD, card=None, test=TEST, known=(), *, is_fresh=False):
        """Return the remembered result, or else search with an ending and return None."""
        self.memory = Memory(self.folder / "memory", self.folder, dict(known), is_fresh=is_fresh)
        results = self.memory.recall({test.test: test}, test.targets[:1])
        if not results:
            self.memory.add(SearchResult(0, test.targets[0], ending, "", card, usage=self.usage))
        assert self.memory.save() == ""
        return results[0] if results else None

    def edit(self, name, old, new):
        text = FILES.get(name, "")
        assert old in text
        (self.folder / name).write_text(text.replace(old, new, 1))


@pytest.fixture
def runs(tmp_path, usage):
    return Runs(tmp_path, usage)


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("shop/views.py", "0  # the view", "1"),
        ("shop/views.py", "@helpers.guarded", ""),
        ("shop/views.py", "class Form:", "from registry import Plugin\nclass Form(Plugin):"),
        ("shop/views.py", "class Form:", "@helpers.guarded\nclass Form:"),
        ("shop/views.py", "class Form:", "class Form:\n    size = helpers.unused()"),
        ("shop/views.py", "class Base:", "class Base:\n    def save(self): ..."),
        ("shop/helpers.py", "size = 1  # of a setting", "size = 2"),
        ("shop/0002_rows.py", "", "class Migration(Base):\n    operations = [RunPython(fill)]"),
        ("shop/views.py", "def other", "def ("),
        ("shop/helpers.py", "0  # the handler", "1"),
        ("shop/helpers.py", "view  # the decorator", "None"),
        ("shop/helpers.py", "3  # the cached", "2"),
        ("shop/helpers.py", "1  # the built", "2"),
        ("shop/helpers.py", "serializable", "read committed"),
        ("shop/signals.py", "", "new = 1"),
        ("conftest.py", "", "new = 1"),
        ("query.sql", " FOR UPDATE", ""),
        ("early.py", "0  # the early", "1"),
        ("test_pay.py", "0  # the test", "1"),
        ("test_base.py", "0  # the base", "1"),
        ("test_other.py", "flag = 0", "flag = 1"),
        # The names that it uses, also through other modules.
        ("shop/helpers.py", "SIZE = 10", "SIZE = 11"),
        ("shop/exports.py", "lock as hold", "unused as hold"),
        ("shop/views.py", "SIZE, hold", "TRIES as SIZE, hold"),
        ("shop/views.py", "class App", "def len(items): ...\nclass App"),
        ("shop/views.py", "class App", "from operator import length_hint as len\nclass App"),
        # The headers of functions that have not run.
        ("shop/helpers.py", "@only_if(False)", "@only_if(True)"),
        ("shop/helpers.py", "def lock()", "def lock(key)"),
        ("shop/views.py", "only_if(False)", "only_if(True)"),
        # What may register a function, or override one.
        ("shop/views.py", "def other", "@helpers.guarded\ndef other"),
        ("shop/views.py", "class Base", "@receiver(post_save)\ndef new(): ...\nclass Base"),
        ("shop/views.py", "def other()", "def other(flag=helpers.unused())"),
        ("shop/views.py", "0  # the subclass", "self._check()\n    def _check(self): ..."),
        ("shop/views.py", "0  # the subclass", "0\n    def _save_table(self): ..."),
        # Which modules are loaded.
        ("shop/views.py", "import helpers", "import helpers, idle"),
        ("shop/views.py", "import os", "from gevent import monkey\nimport os"),
        ("shop/urls.py", "receivers, ", ""),
        ("shop/urls.py", "views.pay)", "wrapped(views.pay))"),
    ],
)
def test_a_change_of_what_a_search_has_used_outdates_it(runs, name, old, new):
    runs.run()
    runs.edit(name, old, new)

    assert runs.run() is None
    assert runs.memory.changes.total() == 1


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("shop/views.py", "0  # the other view", "1\n\n\n"),
        ("shop/views.py", "0  # the method", "1"),
        ("shop/views.py", "import os", "# A comment.\nimport os"),
        ("shop/helpers.py", "TRIES  # the unused", "TRIES + 1"),
        ("shop/helpers.py", "TRIES = 3", "TRIES = 4"),
        ("shop/views.py", "0  # the other view", "extra(MOST)\nMOST = 2\ndef extra(count): ..."),
        ("shop/views.py", "import os", "from json import dumps\nimport logging, os"),
        ("shop/views.py", "import helpers", "import helpers, receivers"),
        ("shop/views.py", "SIZE, hold", "SIZE, TRIES, hold"),
        ("shop/views.py", "def other()", "@helpers.only_if(True)\ndef other(count: int = 1)"),
        ("shop/views.py", "status=200", "status=201"),
        ("shop/views.py", "class Base", '@app.post("/new")\ndef new(): ...\nclass Base'),
        ("shop/urls.py", "refused)]", 'refused)]\nurlpatterns += [path("new", views.Form.as_view(), name="new")]'),
        ("shop/views.py", "0  # the method", "self._extra()\n    def _extra(self): ..."),
        ("test_other.py", "0  # the other test", "1\ndef test_new(): ..."),
        ("shop/views.py", "class Form:", "class Form:\n    def save(self): ..."),
        ("shop/views.py", "class Form:", "class Full(ValueError): ...\nclass Form:"),
        ("shop/views.py", "class App:", "import enum\nclass State(enum.Enum): ...\nclass App:"),
        ("shop/views.py", "class App:", "import logging\nlog = logging.getLogger(__name__)\nclass App:"),
        ("shop/urls.py", "urlpatterns =", 'router.register("forms", views.Form, basename="form")\nurlpatterns ='),
        ("shop/0002_field.py", "", "class Migration(Base):\n    operations = [AddField()]"),
        ("test_new.py", "", "def test_new(): ..."),
        ("notes.txt", "", "new"),
    ],
)
def test_another_change_keeps_it(runs, name, old, new):
    runs.run()
    runs.edit(name, old, new)

    assert runs.run().is_remembered


@pytest.mark.parametrize(("text", "is_kept"), [("def extra(): ...", True), ("helpers.flag = 1", False)])
def test_a_new_module_that_a_view_imports_keeps_it_only_if_it_has_no_effects(runs, text, is_kept):
    runs.run()
    runs.edit("shop/new.py", "", f"from shop import helpers\n{text}")
    runs.edit("shop/views.py", "import helpers", "import helpers, new")

    assert bool(runs.run()) == is_kept


@pytest.mark.parametrize(
    "test",
    [
        recorded(("POST /take", step(f"{READ} FOR UPDATE", 1), step(TAKE, 1))),
        recorded(("POST /take", step(READ, 1, transaction=1), step(TAKE, 1, transaction=1))),
        recorded(take(1), schemas={"another table"}),
        recorded(take(1), view="another.view"),
    ],
)
def test_other_statements_transactions_tables_or_views_change_it_but_other_values_do_not(runs, test):
    runs.run()

    assert runs.run(test=recorded(take(7))).is_remembered
    assert runs.run(test=recorded(("POST /take", step(READ, 1, rows=[{"left": 1}]), step(TAKE, 1)))).is_remembered
    assert runs.run(test=test) is None
    assert runs.memory.changed == test.targets[0].settles


@pytest.mark.parametrize(
    ("name", "old", "new", "can_wait"),
    [
        ("shop/views.py", "0  # the view", "1", False),
        ("shop/views.py", "class Base:", "class Base:\n    limit = 1", False),
        ("shop/helpers.py", "_store = {}", "_store = {1: 2}", False),
        ("shop/views.py", "class Form:", "register(App)\nclass Form:", True),
        ("test_pay.py", "import test_base", "import test_base\ndef test_new(): ...", True),
        ("conftest.py", "", "new = 1", True),
    ],
)
def test_an_outdated_verdict_can_wait_unless_its_own_code_has_changed(runs, name, old, new, can_wait):
    runs.run()
    runs.edit(name, old, new)

    for _ in range(2):
        assert runs.run(Ending.OUT_OF_TIME) is None
        assert (bool(runs.memory.waiting), bool(runs.memory.changed)) == (can_wait, not can_wait)
    assert runs.memory.cut_numbers == {0}


@pytest.mark.parametrize(("ending", "can_wait"), [(Ending.HELD, True), (Ending.FOUND, False)])
def test_after_a_change_of_a_setting_only_a_finding_cannot_wait(runs, ending, can_wait):
    runs.run(ending)

    assert runs.run(test=recorded(take(1), surroundings={"another setting"})) is None
    assert bool(runs.memory.waiting) == can_wait


def test_other_surroundings_or_the_option_outdate_all(runs):
    runs.run(known={"the package django": "5"})

    assert runs.run(known={"the package django": "5"}, is_fresh=True) is None
    assert runs.run(known={"the package django": "6"}) is None
    assert runs.memory.changes == {"the package django": 1}


def test_each_variable_and_package_counts_except_those_of_a_job(monkeypatch, tmp_path):
    (tmp_path / "lock-1.dist-info").mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    before = surroundings({})
    monkeypatch.setenv("GITHUB_RUN_ID", "another")
    assert surroundings({}) == before

    monkeypatch.setenv("USE_LOCKS", "a secret")
    (tmp_path / "lock-1.dist-info/RECORD").write_text("lock.py,sha256=other,7")

    changed = dict(surroundings({}).items() - before.items())
    assert changed.keys() == {"the variable USE_LOCKS", "the variables", "the package lock"}
    assert "secret" not in repr(changed)


@pytest.mark.parametrize(
    ("record", "plugins", "names"),
    [
        ("Lock_It/a.py,,\nfast.abi3.so,,\n../../bin/lock,,", "[console_scripts]", ["fast", "lock", "lock_it"]),
        ("lock.py,,", "[pytest11]", ["*"]),
        ("lock.py,,\nlock.pth,,", "", ["*"]),
    ],
)
def test_a_package_acts_through_its_modules_unless_it_is_a_plugin(monkeypatch, tmp_path, record, plugins, names):
    (tmp_path / "lock-1.dist-info").mkdir()
    (tmp_path / "lock-1.dist-info/RECORD").write_text(record)
    (tmp_path / "lock-1.dist-info/entry_points.txt").write_text(plugins)
    monkeypatch.syspath_prepend(tmp_path)

    assert libraries_in(surroundings({})["the package lock"]) == names


def test_a_plain_setting_is_no_part_of_the_code_unless_its_file_uses_it(tmp_path):
    def changes_after(old, new):
        (tmp_path / "base.py").write_text(text)
        collector = Collector(Sources(tmp_path, ["."], "site_settings"), is_own=False)
        collector.add_file("base.py", "skeleton")
        needs = collector.needs()
        (tmp_path / "base.py").write_text(text.replace(old, new))
        return Changes(Sources(tmp_path, ["."], "site_settings"), needs).first(Needs())

    text = "FEE = 1\nDEBUG = 2\nLOCK = Lock(3)\nif DEBUG:\n    patch()\n"
    (tmp_path / "site_settings.py").write_text("from base import *")

    assert changes_after("FEE = 1", "FEE = 5\nNEW = os.getenv('NEW')") == ""
    assert changes_after("2", "0") == changes_after("3", "4") == "base.py"


def test_a_finding_is_reported_again_at_the_present_lines(runs):
    card = SurveyCard("pay", "race", {"serial": 2}, refuted={"serial": Refutation("wrong", "1x2", [])})
    card.refuted["serial"].story.append((0.0, "request 1", "shop/views.py:35", "SELECT 1"))
    card._finding, card._marks, card._remarks = "Race: wrong.", {0: "stale read"}, [("read", "shop/views.py:35")]
    failure = Failure(card, ("shop/views.py:35 ['seat']",), place="shop/views.py:35", symptoms=frozenset({"taken"}))
    failure = failure._replace(places=["shop/views.py:35"])
    runs.run(Ending.FOUND, SurveyCard("pay", "race", {}, failures={"seat": failure, "mail": failure}))
    assert runs.run().card.failures["seat"] == failure

    runs.edit("shop/views.py", "0  # the other view", "(\n1\n)")

    failures = runs.run().card.failures
    assert failures["seat"][1:] == (
        ("shop/views.py:37 ['seat']",),
        False,
        False,
        "shop/views.py:37",
        {"taken"},
        ["shop/views.py:37"],
    )
    assert str(failures["seat"].card) == str(card).replace(":35", ":37")
    assert failures["seat"].card is failures["mail"].card


def test_a_search_without_a_verdict_is_tried_once_more(runs):
    assert [runs.run(Ending.UNKNOWN) for _ in range(2)] == [None, None]
    assert runs.run().ending is Ending.UNKNOWN


@pytest.mark.parametrize("ending", [Ending.OUT_OF_TIME, Ending.ERROR])
def test_a_search_that_was_cut_runs_again_and_the_budget_does_not_cut_it_twice(runs, ending):
    assert [runs.run(ending) for _ in range(3)] == [None] * 3
    assert runs.memory.cut_numbers == ({0} if ending is Ending.OUT_OF_TIME else set())


@pytest.mark.parametrize(
    "damage",
    [lambda text: text[:-9], lambda text: text.replace('"format":2', '"format":3'), lambda _: '{"a":' * 100_000],
)
def test_a_memory_that_cannot_be_read_is_replaced(runs, damage):
    runs.run()
    path = runs.folder / "memory/verdicts.json"
    path.write_text(damage(path.read_text()))

    assert runs.run() is None
    assert runs.run().is_remembered


def test_a_folder_that_cannot_be_written_is_named(tmp_path):
    (tmp_path / "file").touch()

    assert "Choose a --races-memory" in Memory(tmp_path / "file/memory", Path(), {}, is_fresh=False).save()


@pytest.mark.parametrize(
    ("name", "body", "can_wait"),
    [("1", "0  # the view", True), ("1", "1", False), ("1-python311", "0  # the view", False)],
)
def test_the_verdicts_of_format_1_are_outdated_and_wait_unless_their_code_has_changed(runs, name, body, can_wait):
    """Release 0.6.0 has written both files. Another version of Python has other syntax trees, so all code has changed."""
    (runs.folder / "memory").mkdir()
    shutil.copy(Path(__file__).parents[2] / f"releases/race-verdicts-{name}.json", runs.folder / "memory/verdicts.json")
    runs.edit("shop/views.py", "0  # the view", body)

    assert runs.run() is None
    assert (bool(runs.memory.waiting), bool(runs.memory.changed)) == (can_wait, not can_wait)
