"""What indexes rely on: frozen tables, total orders, and results that no setting of the process changes."""

import decimal
import hashlib
import itertools
import sqlite3
from decimal import Decimal

import apsw
import pytest

from quorate.sqlbase.values import letters, library
from quorate.sqlbase.values.dictionary import text_key
from quorate.sqlbase.values.patterns import regexp_like
from tests.contract.postgresql.samples import LETTERS


@pytest.fixture(scope="module")
def value():
    library.install(engine := apsw.Connection(":memory:"))
    return lambda text, *parameters: engine.execute(f"SELECT {text}", parameters).get


def digest(items):
    return hashlib.sha256(ascii(list(items)).encode()).hexdigest()[:16]


def test_case_and_order_never_change():
    """Another digest would need a new SQL format, because stored indexes would be out of order."""
    texts = [*map("".join, itertools.product(LETTERS, repeat=2)), *map(chr, range(1, 0x1000))]
    functions = (letters.lower, letters.upper, letters.unaccent, letters._initcap)
    assert digest(letters._packed_tables().items()) == "008ac90fc9368f6d"
    assert (
        digest(function(text) for text in sorted(texts, key=text_key) for function in functions) == "e0b1a026686cca38"
    )


def test_the_decimal_context_of_the_thread_has_no_effect(value):
    calls = [f"pg_numeric_{name}('12345.675', '2.5')" for name in ("add", "multiply", "divide", "power", "log")]
    calls += [f"pg_numeric_{name}('1234.5')" for name in ("round", "sqrt", "ln", "exp", "sum", "avg", "var_pop")]
    calls += ["pg_real_probe('0.10000000000000000001')", "pg_cast(1e23, 'explicit float8 text')"]
    expected = value(", ".join(calls))
    with decimal.localcontext(prec=1, rounding=decimal.ROUND_DOWN, Emax=1, traps=list(decimal.getcontext().traps)):
        assert value(", ".join(calls)) == expected


@pytest.mark.parametrize(
    ("collation", "ranks"),
    [
        ("pg_numeric", {"-1": 0, "0": 1, "0.00": 1, "9": 2, "10": 3, "10.0": 3, "NaN": 4, "x": 5}),
        ("pg_interval", {"1 day": 0, "24:00:00": 0, "30 days": 1, "1 mon": 1, "": 2}),
        ("pg_bpchar", {"a": 0, "a ": 0, "A": 1}),
        ("pg_text", {"e": 0, "E": 1, "e\u0301": 2, "é": 3, "f": 4}),
    ],
)
def test_collations_order_any_text_and_agree_with_the_keys_of_locks(value, collation, ranks):
    for left, right in itertools.product(ranks, repeat=2):
        assert value(f"? < ? COLLATE {collation}", left, right) == (ranks[left] < ranks[right])
        assert len({library.equality_key(collation, one) for one in (left, right)}) == len({ranks[left], ranks[right]})


def test_a_probe_compares_with_stored_floats_as_its_decimal_does(value):
    stored = ["0", "0.1", "-0.1", "999999999999.999"]
    given = [*stored, "0.100", "0.1" + "0" * 20 + "1", "0.0" + "9" * 25, "-0." + "0" * 400 + "1", "9" * 400]
    for left, right in itertools.product(stored, given):
        assert value("sign(pg_real_of_numeric(?) - pg_real_probe(?))", left, right) == Decimal(left).compare(
            Decimal(right)
        )


def test_no_regular_expression_takes_exponential_time():
    assert not regexp_like("a" * 5000 + "!", "^(a+)+$")
    assert regexp_like("a" * 5000, "^(a|aa)*$")


@pytest.mark.parametrize("parameter", [float("nan"), Decimal("NaN"), "a\0", [1, "a"], [[1], 2], {}])
def test_a_parameter_without_a_form_is_refused(parameter):
    with pytest.raises(sqlite3.DatabaseError):
        library.encode(parameter)


def test_a_stored_float_is_read_with_the_scale_of_its_column(value):
    expected = {10.1: "10.10", -0.0: "0.00", 1.005: "1.01", 7: "7.00", -9999999999999.99: "-9999999999999.99"}
    assert {stored: value("pg_numeric_of_real(?, 2)", stored) for stored in expected} == expected
