"""Every function, operator, cast and order of the scalar types gives the type and the text that PostgreSQL gives."""

import itertools
import random
import re
import sqlite3

import apsw
import psycopg
import pytest

from quorate.sql.typed.compiler import compile_statement
from quorate.sqlbase.values import letters, library
from quorate.sqlbase.values.dictionary import compare_texts, text_key
from quorate.sqlbase.values.forms import FORMS
from quorate.sqlbase.values.signatures import IMPLEMENTATIONS, SIGNATURES
from quorate.sqlbase.values.types import SqlType
from tests.contract.postgresql.samples import LETTERS, ROLES, SAMPLES, joined
from tests.searches import search, sized

pytestmark = [pytest.mark.real, pytest.mark.slow]
seeds = pytest.mark.parametrize("seed", search(range(8), quick_count=1))

# The start of a heading → the roles of its arguments.
ARGUMENTS = {
    r"(extract|date_part|date_trunc)\(": "unit - zone",
    r"timezone\(text": "zone",
    r"make_(date|timestamp)": "year small small small small small zone",
    r"make_|factorial|generate_series\((int|num)": "small " * 7,
    r"generate_series": "- - step",
    r"(repeat|.pad|round|trunc)\(": "- small",
    r"(overlay|hashtext|initcap)\(text": "long - small small",
    r"overlay": "- - small small",
    r"regexp_replace": "subject regex insertion flags",
    r"regexp_(count|substr)": "subject regex small flags",
    r"substring\(text, text, text": "subject similar escape",
    r"\w*regex|!?~\*?\((text|bpchar)|substring\(text, text": "subject regex flags",
    r"!?~~|\w+like": "subject like escape",
    r"similar_to": "similar escape",
    r"digest": "- hash",
    r"hmac": "- - hash",
    r"encode": "- encoding",
    r"decode": "encoded encoding",
    r"convert_": "- charset",
    r"format": "format",
    r"to_char\(time": "- times",
    r"to_char\(interval": "duration clocks",
    r"to_char\(int": "- numbers",
    r"to_char": "amount numbers",
    r"to_(date|timestamp)\(text": "written reading",
    r"percentile": "fraction",
    # At the ends of their types, PostgreSQL 15 itself overflows in these.
    r"width_bucket": "amount amount amount small",
    r"right": "- small",
    r"avg\(float": "amount",
}
# Results for which we have an error instead.
UNREPRESENTABLE = re.compile(r"NaN|[iI]nfinity| BC|\d{5}-\d\d-")


class Pair:
    """Runs statements on both sides, and collects the differences."""

    def __init__(self, postgresql):
        self.postgresql, self.engine, self.differences = postgresql, apsw.Connection(":memory:"), []
        library.install(self.engine)

    def theirs(self, text):
        try:
            result = self.postgresql.execute(text).pgresult
        except psycopg.Error as error:
            return error.sqlstate[:2]
        info = psycopg.postgres.types[result.ftype(0)]
        rows = [result.get_value(row, 0) for row in range(result.ntuples)]
        name = info.name.replace("varchar", "text") + "[]" * (info.oid != result.ftype(0))
        return name, [one if one is None else one.decode() for one in rows]

    def ours(self, text):
        try:
            compiled = compile_statement(text, None)
            name = compiled.columns[0].type.name
            return name, [
                one if one is None else FORMS[name].show(one) for (one,) in self.engine.execute(compiled.text)
            ]
        except sqlite3.Error as error:
            return error.sqlstate[:2]
        except apsw.SQLError as error:  # SQLite's own `unistr` refuses it, and only a driver would translate that
            if str(error) != "invalid Unicode escape":
                raise
            return "42"

    def compare(self, text):
        """Return whether PostgreSQL has a result."""
        ours, theirs = self.ours(text), self.theirs(text)
        is_refused = ours in ("0A", "22") and (theirs in ("0A", "22") or UNREPRESENTABLE.search(str(theirs)))
        if ours != theirs and not is_refused:
            self.differences.append(f"{text!r}\n    ours   {ours!s:.200}\n    theirs {theirs!s:.200}")
        return not isinstance(theirs, str)

    def check(self):
        assert not self.differences, "\n".join(self.differences)


@pytest.fixture
def pair(postgresql):
    postgresql.execute("CREATE EXTENSION IF NOT EXISTS unaccent; CREATE EXTENSION IF NOT EXISTS pgcrypto")
    return Pair(postgresql)


def constant(rng, kind, role="-"):
    text = "'" + ROLES.get(role, SAMPLES[kind])(rng).replace("'", "''") + "'"
    return f"CAST({'NULL' if rng.random() < 0.04 else text} AS {'char(4)' if kind == 'bpchar' else kind})"


def forms(*roles):
    """Yield the forms on scalar types. Those of JSON, arrays, search and the connection have tests of their own."""
    for name, form in ((name, form) for name, found in SIGNATURES.items() for form in found if form.role in roles):
        called = [IMPLEMENTATIONS.get(word) for word in re.findall(r"pg_\w+", form.template)]
        is_scalar = {*form.arguments, form.result.removesuffix("[]")} <= {*SAMPLES, "any", "element"}
        modules = " ".join(one.function.__module__ if one else "connection" for one in called)
        if (
            is_scalar
            and name != "char of one byte"  # it has no name in SQL; see test_handwritten.py
            and (form.arguments or name == "pi")
            and not re.search("json|array|search|trigram|term|connection", modules)
        ):
            yield name, form


def arguments(rng, name, form, open_type):
    heading = f"{name}({', '.join(form.arguments)}"
    roles = next((roles.split() for start, roles in ARGUMENTS.items() if re.match(start, heading)), [])
    kinds = [kind if kind in SAMPLES else open_type for kind in form.arguments + form.arguments[-1:] * form.is_variadic]
    return [constant(rng, kind, role) for kind, role in zip(kinds, roles + ["-"] * 7, strict=False)]


def call(name, given):
    if len(given) == 3 and re.search("~~|(text|bpchar).*like", name):
        operator = "NOT " * bool(re.search("!|nlike", name)) + "I" * bool(re.search(r"\*|ic", name)) + "LIKE"
        return f"{given[0]} {operator} {given[1]} ESCAPE {given[2]}"
    return f'"{name}"({", ".join(given)})' if name[0].isalpha() else " ".join([*given[:-1], name, given[-1]])


@seeds
def test_functions_and_operators(pair, seed):
    rng, unanswered = random.Random(seed), []
    for name, form in forms("scalar", "set"):
        calls = (call(name, arguments(rng, name, form, rng.choice(list(SAMPLES)))) for _ in range(400))
        answered = (text for text in calls if pair.compare(f"SELECT {text}"))
        if not list(itertools.islice(answered, sized(quick=4, soak=40))):
            unanswered.append((name, form.arguments))
    pair.check()
    assert not unanswered


@seeds
def test_casts(pair, seed):
    rng = random.Random(seed)
    limited = ["numeric(6,2)", "numeric(3)", "varchar(3)", "char(3)", "timestamp(0)", "timestamptz(3)", "time(1)"]
    for source, target in itertools.product(SAMPLES, [*sorted(SAMPLES.keys() - {"bpchar"}), *limited]):
        if pair.compare(f"SELECT CAST(CAST(NULL AS {source}) AS {target})"):
            for _ in range(sized(quick=3, soak=30)):
                pair.compare(f"SELECT CAST({constant(rng, source)} AS {target})")
    pair.check()


@seeds
def test_aggregates_and_their_windows(pair, seed):
    rng = random.Random(seed)
    for (name, form), _ in itertools.product(forms("aggregate"), range(sized(quick=1, soak=8))):
        kind = rng.choice(["int4", "text", "date"])
        rows = [arguments(rng, name, form, kind) for _ in range(rng.randint(1, 6))]
        columns = ", ".join("xy"[: len(form.arguments)])
        table = ", ".join(f"({number}, {', '.join(row)})" for number, row in enumerate(rows))
        start = f"WITH t (n, {columns}) AS (VALUES {table}) SELECT"
        if name.endswith(" within group"):
            order = f"{columns[-1]} {rng.choice(['ASC', 'DESC'])}"
            pair.compare(f"{start} {name.split()[0]}({''.join(rows[0][:-1])}) WITHIN GROUP (ORDER BY {order}) FROM t")
        elif pair.compare(f"{start} {name}({columns}) FROM t"):
            pair.compare(f"{start} {name}({columns}) FROM t WHERE n < 0")
            pair.compare(f"{start} {name}({columns}) OVER (ORDER BY n ROWS 2 PRECEDING) FROM t ORDER BY n")
    pair.check()


@seeds
def test_order_and_equality(pair, seed):
    rng = random.Random(seed)
    for kind in SAMPLES:
        rows = ", ".join(f"({n}, {constant(rng, kind, 'amount' if kind == 'float4' else '-')})" for n in range(40))
        assert pair.compare(f"WITH t (n, x) AS (VALUES {rows}) SELECT rank() OVER (ORDER BY x) FROM t ORDER BY n")
    pair.check()


@seeds
def test_what_regular_expressions_capture(pair, seed):
    rng = random.Random(seed)
    for _ in range(sized(quick=200, soak=3000)):
        text, pattern = constant(rng, "text", "subject"), constant(rng, "text", "regex")
        pair.compare(f"SELECT regexp_replace({text}, {pattern}, '<\\&|\\1|\\2>', 'g')")
    pair.check()


@seeds
def test_python_gets_and_gives_what_psycopg_does(postgresql, seed):
    rng = random.Random(seed)
    for kind, _ in itertools.product(sorted(SAMPLES.keys() - {"inet"}), range(20)):
        text = (ROLES["amount"] if kind == "float4" else SAMPLES[kind])(rng)
        (value,) = postgresql.execute(f"SELECT %s::{kind}", [text]).fetchone()
        ours = (library.decoder(SqlType(kind)) or (lambda form: form))(FORMS[kind].parse(text))
        assert (type(ours), str(ours)) == (type(value), str(value))
        shown = FORMS.get(library.type_of(value).name, FORMS["text"]).show(library.encode(value))
        assert shown == postgresql.execute("SELECT %s", [value]).pgresult.get_value(0, 0).decode()


def known_characters():
    """Leave out those that a newer ICU may have assigned."""
    codes = [*range(1, 0x600), *range(0x600, 0x32400, sized(quick=97, soak=1))]
    return [chr(code) for code in codes if letters.CATEGORIES[code] != "-"]


def test_dictionary_order_in_every_alphabet(postgresql):
    rng, characters = random.Random(0), known_characters()
    contractions = list(letters.table("contractions"))
    alphabets = [LETTERS, characters[:127], "aAáÁ -\x01\ue000", characters, contractions, "เแกขาl·иЙ\u0306"]
    texts = characters + [joined(rng, one, 5) for one in alphabets for _ in range(sized(quick=400, soak=10_000))]
    (ordered,) = postgresql.execute(
        "SELECT array_agg(DISTINCT x ORDER BY x) FROM unnest(%b::text[]) x", [texts]
    ).fetchone()
    for some in (ordered, filter(str.isascii, ordered)):
        pairs = itertools.pairwise(some)
        assert [(a, b) for a, b in pairs if not (text_key(a) < text_key(b) and compare_texts(b, a) == 1)] == []


def test_case_and_accents_in_every_alphabet(pair):
    query = "SELECT x, lower(x), upper(x), initcap(x), unaccent(x) FROM unnest(%b::text[]) x"
    functions = (str, letters.lower, letters.upper, letters._initcap, letters.unaccent)
    rows = pair.postgresql.execute(query, [known_characters()])
    assert [row for row in rows if row != tuple(function(row[0]) for function in functions)] == []
