"""`quorate prove` refutes typical mistakes and not correct code, and its page shows what it prints."""

import re
import shutil
import textwrap
from pathlib import Path

import pytest
from typer.testing import CliRunner

from quorate.cli import app
from quorate.kernel.errors import UsageError
from quorate.lab.locks import compare_locks
from quorate.lab.museum import WITHOUT_EPOCHS, planted
from quorate.races import Scenario, kinds, prove
from quorate.races.trial import INVARIANT

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patched_once")]
ROOT = Path(__file__).parents[3]
CARDS = Path(__file__).with_name("prove_cards.md")
NAMES = ["book", "bill", "order", "voucher", "price", "Cart", "quote"]
CHARGE = 'await bank.charge(job.payload, key=f"bill-{job.id}")'
COUNT = 'job.tx.execute("INCRBY", "revenue", job.payload)'
PUT = 'await db.put("last-seat", seat, while_held=held)'
UNFENCED = {", while_held=held": ""}
ONE_JOB = {"[5, 7]": "[12]"}
OUTSIDE_LOCK = {
    PUT: 'await catalog.set_price("tea", held.fencing_token)',
    '["ann", "bob"], invariant=seats_differ': '["ann"], outside={"catalog": Catalog}',
}
SET_PRICE = "await catalog.set_price(item, amount)"


@pytest.fixture(autouse=True)
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(shutil.copytree(ROOT / "examples" / "prove", tmp_path / "shop"))


def edit(changes: dict[str, str]) -> None:
    for old, new in changes.items():
        [path] = [path for path in Path().glob("*.py") if old in path.read_text()]
        path.write_text(path.read_text().replace(old, new))


def check_page(command: str, output: str, request: pytest.FixtureRequest, page: Path = CARDS) -> None:
    """Compare all but the numbers, which depend on the timing of every layer. `pytest --rewrite` updates the page."""
    text = page.read_text(encoding="utf-8")
    shown = re.search(rf"^\$ {re.escape(command)}\n(.*?)^(\$ |```)", text, re.DOTALL | re.MULTILINE)
    assert shown, command
    if request.config.getoption("rewrite"):
        page.write_text(text[: shown.start(1)] + output + text[shown.end(1) :], encoding="utf-8")
    else:
        numbers = re.compile(r"(?<![:\d]) *\b(\d[\d.,]*\b|[0-9a-f]{6}\b)( runs?)?")
        assert numbers.sub("", shown[1]) == numbers.sub("", output)


@pytest.mark.parametrize("name", NAMES)
def test_the_page_shows_the_card_of_each_service(name: str, request: pytest.FixtureRequest) -> None:
    card = prove(f"shop.py:{name}", pairs=0)
    card.check()
    check_page(f"quorate prove shop.py:{name} --pairs 0", f"{card}\n", request)


@pytest.mark.parametrize("name", ["book", "bill", "order", "voucher", "Cart"])
def test_the_page_shows_each_service_refuted_without_epochs(name: str, request: pytest.FixtureRequest) -> None:
    with planted(WITHOUT_EPOCHS):
        card = prove(f"shop.py:{name}")
    assert card.verdict == "refuted"
    check_page(f"quorate prove shop.py:{name} --without-epochs", card.summary() + "\n", request)


@pytest.mark.long
@pytest.mark.parametrize("name", NAMES)
def test_no_pair_of_faults_refutes_a_service(name: str) -> None:
    prove(f"shop.py:{name}", pairs=500).check()


def test_the_printed_test_fails_until_the_mistake_is_fixed(request: pytest.FixtureRequest) -> None:
    edit(UNFENCED)
    result = CliRunner().invoke(app, ["prove", "shop.py:book"])
    assert result.exit_code == 1
    check_page("quorate prove shop.py:book", result.output, request, ROOT / "docs" / "testing/prove.md")
    test = textwrap.dedent(result.output.partition("replays it:\n")[2]) + "test_book()"
    with pytest.raises(AssertionError, match="pass while_held="):
        exec(test, {})
    edit({'"last-seat", seat': '"last-seat", seat, while_held=held'})
    with pytest.warns(UserWarning, match="left out: all schedules but this one"):
        exec(test, {})
    edit({"import secrets": "import secrets\n"})
    with pytest.raises(AssertionError, match="a fault was not reached"):
        exec(test, {})


# Of several schedules that show a mistake, the search reports the first.
MISTAKES = {
    "resource without token": ("book", OUTSIDE_LOCK, kinds.FENCED, "pause@19#1"),
    "write after the block": ("book", {f"    {PUT}": 'await db.put("last-seat", seat)'}, INVARIANT, ""),
    "new key in each delivery": (
        "bill",
        {'f"bill-{job.id}"': "secrets.token_hex()"},
        kinds.NOT_REPEATED,
        "stop@26#1 or crash@26#2",
    ),
    "done jobs only in memory": (
        "bill",
        {"import secrets": "seen = set()", COUNT: 'if job.id not in seen: seen.add(job.id); await db.increment("n")'},
        kinds.NOT_REPEATED,
        "stop@27#1 or crash@27#2",
    ),
    "marked as done too early": (
        "bill",
        {CHARGE: f'if await db.execute("SETNX", job.id, 1): {CHARGE}'},
        kinds.NOT_LOST,
        "stop@26#1 or crash@26#2",
    ),
    "second delivery fails": (
        "bill",
        {CHARGE: 'await db.put("bill", 1, if_version=0)', "== 12": "== 0"},
        kinds.FINISHED,
        "stop@26#1 or crash@26#2",
    ),
    "step without undo": ("order", {"(undo=refund)": ""}, kinds.UNDONE, "exhaust@38#1"),
    "undo forgets the key": (
        "order",
        {"self.charges[key] = 0": "self.charges.pop(key, 0)"},
        kinds.UNDONE,
        "pause@38#1,fail@42#1",
    ),
    "write outside of the transaction": (
        "voucher",
        {"db.once_transaction().execute": "await db.execute"},
        kinds.NOT_REPEATED,
        "stop@59#1 or crash@59#2",
    ),
    "no invalidation": ("price", {"await price.invalidate(item)": "pass"}, kinds.FRESH, ""),
    "invalidation first": (
        "price",
        {"await price.invalidate(item)": "pass", SET_PRICE: f"await price.invalidate(item); {SET_PRICE}"},
        kinds.FRESH,
        "pause@67#1",
    ),
    "retries without budget": (
        "quote",
        {"import Policy": "import Budget, Policy", "attempts=4": "attempts=3, budget=Budget(10)"},
        kinds.RECOVERS,
        "overload@83#1",
    ),
}


@pytest.mark.parametrize("mistake", MISTAKES)
@pytest.mark.parametrize("mode", ["replay", pytest.param("search", marks=pytest.mark.long)])
def test_a_typical_mistake_is_refuted_with_the_fewest_faults(mistake: str, mode: str) -> None:
    name, changes, claim, faults = MISTAKES[mistake]
    edit(changes | ONE_JOB)
    schedules = faults.replace("@", "@shop.py:").split(" or ")
    for schedule in schedules if mode == "replay" else schedules[:1]:
        card = prove(f"shop.py:{name}", schedule=schedule if mode == "replay" else None)
        assert claim in card.refuted, str(card)
        assert card.refuted[claim].schedule == schedule, str(card)


HIDDEN_MISTAKES = {
    "exhaust": (
        "order",
        {"await bank.refund(": "if current_step().undoes.has_succeeded: await bank.refund("},
        kinds.UNDONE,
        "exhaust@shop.py:38#1",
    ),
    "stop": (
        "bill",
        {
            "import secrets": "import asyncio, contextlib",
            CHARGE: f"with contextlib.suppress(BaseException): await asyncio.sleep(0.5); {CHARGE}",
        },
        kinds.NOT_LOST,
        "stop@shop.py:26#1",
    ),
    "conflict": (
        "voucher",
        {
            'db.once_transaction().execute("INCR", "vouchers")': 'tx = db.once_transaction(); await tx.get("n"); '
            'tx.put("n", 1); await db.increment("mails")',
        },
        kinds.NOT_REPEATED,
        "conflict@shop.py:60#1",
    ),
}


@pytest.mark.parametrize("fault", HIDDEN_MISTAKES)
def test_a_mistake_that_needs_its_own_fault_is_refuted(fault: str) -> None:
    name, changes, claim, schedule = HIDDEN_MISTAKES[fault]
    edit(changes | ONE_JOB)
    card = prove(f"shop.py:{name}", schedule=schedule)
    assert claim in card.refuted, str(card)
    assert card.refuted[claim].schedule == schedule, str(card)


CORRECT = {
    "resource with token": (
        "book",
        OUTSIDE_LOCK | {"[item] = amount": "[item] = max(amount, self.prices[item])", '"tea": 3': '"tea": 0'},
    ),
    "compare and set": (
        "book",
        {
            PUT: 'await db.put("last-seat", seat, if_version=v)',
            "seat = int(": 'v = (await db.get_versioned("last-seat")).version; seat = int(',
        },
    ),
    "status that is set again": (
        "bill",
        {COUNT: 'for status in "begun", "done": await db.put("status", status, while_held=job.held)'},
    ),
    "blocking step and long sleep": (
        "order",
        {
            "async def pay": "def pay",
            "await bank.charge(amount": "bank.charge(amount",
            "async def charge": "def charge",
            "await ship()": 'await sleep("1d")',
            "import current_step": "import current_step, sleep",
        },
    ),
}


@pytest.mark.parametrize(
    "variant", [pytest.param(name, marks=[pytest.mark.long] * ("sleep" in name)) for name in CORRECT]
)
def test_correct_code_is_not_refuted(variant: str) -> None:
    name, changes = CORRECT[variant]
    edit(changes | ONE_JOB)
    prove(f"shop.py:{name}", pairs=0).check()


@pytest.mark.parametrize(
    ("name", "changes", "reason"),
    [
        ("book", {PUT: f"if seat > 9: {PUT}", ", invariant=seats_differ": ""}, r"unreached shop.py:19\n.*no holder"),
        ("book", {'["ann", "bob"]': "[1]"}, "every call fails.*Expected `str`"),
        (
            "book",
            OUTSIDE_LOCK
            | {'await catalog.set_price("': 'catalog.set_price("', "async def set_price(self": "def set_price(self"},
            "cannot be delayed",
        ),
        ("book", {PUT: "import os; os.system('true')"}, "Unsimulated"),
        ("bill", {CHARGE: "return", "== 12": "== 0"} | ONE_JOB, "changed no key"),
        ("quote", {"await catalog.price(item)": "3"}, "no reply"),
    ],
)
def test_there_is_no_verdict_if_nothing_was_put_to_the_test(name: str, changes: dict[str, str], reason: str) -> None:
    edit(changes)
    result = CliRunner().invoke(app, ["prove", f"shop.py:{name}", "--pairs", "0"])
    assert result.exit_code == 2, result.output
    assert re.search(reason, result.output), result.output


def test_wrong_input_is_explained() -> None:
    for call, message in [
        (lambda: prove("shop.py"), "such as shop.py:book"),
        (lambda: prove("shop.py:cook"), "exactly one"),
        (lambda: prove("shop.py:refund"), "refund = Scenario"),
        (lambda: prove("shop.py:book", schedule="burn"), "must look like"),
        (lambda: prove("shop.py:book", Scenario(kind="door")), "kind must be"),
        (lambda: prove("shop.py:book", Scenario(outside={"bnak": dict})), "must name globals"),
        (lambda: prove("shop.py:price", Scenario()), "change="),
        (lambda: Scenario(inputs=[]), "inputs must be"),
        (lambda: Scenario(invariant=lambda bank: True), "must be among"),
    ]:
        with pytest.raises(UsageError, match=message):
            call()


@pytest.mark.parametrize("name", ["book", "order"])
def test_a_missing_scenario_is_named(name: str) -> None:
    Path("prove_shop.py").unlink()
    with pytest.raises(UsageError, match=rf"{name} = Scenario.* into prove_shop\.py"):
        prove(f"shop.py:{name}")


def test_the_page_on_locks_shows_the_comparison() -> None:
    header, *rows = (f"| {' | '.join(row)} |\n" for row in compare_locks())
    page = (ROOT / "docs" / "services" / "locks.md").read_text(encoding="utf-8")
    assert header in page
    assert "".join(rows) in page
