"""Each fast form has the result or the error of the exact text, also at the edges of its guards."""

import contextlib
import random
import re
import sqlite3
import zoneinfo
from datetime import date, datetime, timedelta
from decimal import Decimal

import pytest

from quorate.sqlbase.values import dictionary, letters, search_tokens, shortcuts, zones
from tests.contract.postgresql.generator.systems import ExactQuorate, Quorate
from tests.searches import sized

# ruff: noqa: SIM905, ISC004
pytestmark = pytest.mark.slow

TIMES = """2030-03-31T00:59:59.999999 2030-03-31T01:00 2030-10-27T00:30 2030-10-27T01:30:00.5 2030-12-31T23:59:59.999999
2032-02-29T22:59:59.9996 2031-01-31 2030-04-01T12:00 2018-11-04T12:00 2011-12-30T10:00 1972-01-02 1969-12-31T23:59:59.25
1890-05-05 2069-12-31T23:30 2070-01-01 0001-01-01 0999-12-31 1000-01-01 9999-12-31T23:00 infinity -infinity""".split()
WORDS = [
    *"a A ab aB Ab abc ABC abd abç àbc äb ß ss straße ǆ İ ΟΔΟΣ яб 日本 l· a-b a_b a.b _ ~ % 12 -7 007 +3 1.50".split(),
    *("", " ", "a b", "ab ", "a\x01bc", "e\u0301a", "ab\u0301c", "ａbc", "2147483648", "😀", "-0.0", "1e2", "5."),
]
SCALARS = r"""1 1.0 -2 1.5 0 0.1 1e30 0.10000000000000000001 9223372036854775808 true false null "1" "true" "x" "" "é"
"a\"b" "a/b" "[1]" [] [1] ["x","k"] ["x","x",["y"]] {} {"k":1} {"k":"x","0":2} {"k":null}""".split()
COLUMNS = {
    "p numeric(10, 2)": ["0", "0.01", "-0.01", "1.5", "2.5", "-2.5", "0.29", "19.99", "99999999.99", "-99999999.99"],
    "q numeric(15, 6)": ["0", "0.000001", "1.5", "-0.5", "999999999.999999", "-999999999.999999", "1.005"],
    "z numeric(15, 0)": ["0", "-1", "999999999999999"],
    "w numeric(24, 4)": ["0", "1.5", "-0.0001", "9999999999.9999", "10000000000.0001", "99999999999999999999.9999"],
    "n numeric": [
        "0",
        "0.00",
        "1.5",
        "1.50",
        "1.5000000",
        "1.5000001",
        "-3",
        "1e-30",
        "-1e-30",
        "1e19",
        "-1e400",
        "99999999.999999",
    ],
    "h int2": ["0", "-1", "200", "32767", "-32768"],
    "i int4": ["0", "1", "2", "-1", "-7", "46341", "2147483647", "-2147483648"],
    "b int8": ["0", "3", "-1", "4294967296", "9007199254740993", "9223372036854775807", "-9223372036854775808"],
    "f float8": ["0", "1", "-2.5", "0.1", "1e-200", "1e200", "1.7e308", "5e-324", "inf", "-inf"],
    "s text": WORDS,
    "u varchar(12)": WORDS,
    "c char(12)": WORDS,
    "x citext": WORDS,
    "r text[]": ["{}", "{a}", "{A,a,1}", "{NULL}", "{{a},{1}}", '{"[1]",01}'],
    "d date": TIMES,
    "m timestamp": TIMES,
    "t timestamptz": TIMES,
    "j jsonb": [*SCALARS, *(f'{{"k": {one}, "a.b": {one}, "é": 1}}' for one in SCALARS)],
}
ROW_COUNT = 60
# The first group of each kind has no deeper terms. `$` marks a literal that may become a parameter.
GRAMMAR = {
    "N": (
        "p; p; p; q; z; w; n; $1.5; $0.005; $100.00; $0.333333333333333333333; $99999999999999999999.5; i::numeric",
        "(<N> + <N>); (<N> - <N>); (<N> * <N>); (<N> * <I>); (<I> - <N>); (<N> / <N>); (<N> / <I>); (- <N>); abs(<N>);"
        "round(<N>); round(<N>, $1); round(<N>, 5); round(<N>, -1); trunc(<N>, 1); floor(<N>); ceil(<N>);"
        "<N>::numeric(6, 1); <I>::numeric(20, 2); coalesce(<N>, <I>); coalesce(<N>, <N>, 0); nullif(<N>, 0);"
        "CASE WHEN <B> THEN <N> ELSE <I> END; CASE WHEN <B> THEN <N> WHEN <B> THEN <N> END; greatest(<N>, <N>);"
        "least(<N>, <I>); extract(<E> FROM <T>); extract(<E> FROM <T>); <S>::numeric; <J>::numeric; (<N> % <N>);"
        "extract(epoch FROM <D>); round(<N> / <N>, $2); round(<N> / <I>); (<N> / <N>)::numeric(12, 3); (j ->> 'k')::numeric",
    ),
    "I": (
        "h; i; i; b; $2; $0; 3000000000",
        "(<I> + <I>); (<I> - <I>); (<I> * <I>); (<I> / <I>); (<I> % <I>); (- <I>); abs(<I>); <I>::int2; <N>::int;"
        "<N>::int8; <S>::int; <J>::int8; length(<S>); (<T>::date - d); coalesce(<I>, <I>); cardinality(<R>);"
        "array_length(<R>, 1); (j ->> 'k')::int8; greatest(<I>, <I>)",
    ),
    "F": (
        "f; i::float8; f::float4",
        "(<F> + <F>); (<F> - <N>); (<F> * <F>); (<F> / <I>); abs(<F>); <N>::float8; date_part('<E>', <T>); <J>::float8",
    ),
    "S": (
        "s; s; u; c; x; $'ab'::text; (s COLLATE \"C\")",
        "upper(<S>); lower(<S>); (<S> || <S>); (<S> || <N>); concat(<S>, <I>); concat(s, ' ', <S>); left(<S>, h);"
        "right(<S>, i); substr(<S>, i); substr(<S>, 2, h); replace(<S>, <S>, u); <S>::varchar(2); <N>::text;"
        "(<J> ->> <K>); (<J> #>> <P>); (j ->> 'k'); d::text; nullif(<S>, <S>); to_char(<T>, <C>)",
    ),
    "T": (
        "t; t; m; d; date '2030-03-31'; timestamp '2030-03-31 00:00:00.5'",
        "(<T> AT TIME ZONE <Z>); (t AT TIME ZONE <Z>); date_trunc($'<U>', <T>); date_trunc('<U>', t, <Z>); <T>::date;"
        "date(<T>); <T>::timestamp; <T>::timestamptz; (d + i); (d - h); (<T> + interval <V>); (<T> - interval <V>)",
    ),
    "J": ("j; (j -> 'k')", "(<J> -> <K>); (<J> #> <P>); jsonb_extract_path(<J>, <K>)"),
    "B": (
        "(i > 0); (p IS NULL); (s = $'a'); (c = $'ab '); (x = 'AB'); (d <O> <T>)",
        "(<N> <O> <N>); (<N> <O> <I>); (<I> <O> <N>); (<N> IN (1.5, 0, <N>)); (<N> <O> (SELECT avg(q) FROM edges));"
        "(<F> <O> <N>); (<S> <O> <S>); (<S> IN ('a', 'AB')); (<S> ILIKE $'%A_'); (<S> NOT ILIKE 'ä%'); (<T> <O> <T>);"
        "(<T>::time > '12:00'); (<J> <O> $'<A>'); (<J> IN ('<A>', '<A>')); (<J> @> $'<A>'); (j @> $'{\"k\": <A>}');"
        "(j @> '{\"é\": 1, \"a.b\": <A>}'); jsonb_exists(<J>, $'k'); (<J> ?| <P>); (<J> ?& <P>); (NOT <B>);"
        "(<S> IN (SELECT u FROM edges WHERE i > 0)); (<J> IS NULL); (<N> IS NULL); (<R> @> <R>); (<R> <@ <R>);"
        "(<D> <O> interval <V>); (<S> = ANY (r)); (<R> && <R>); (j ->> 'k')::bool",
    ),
    "R": ("r; r; '{a}'::text[]; '{}'::text[]; '{1,NULL}'::text[]",),
    "D": ("(t - m); (<T>::timestamp - m)",),
    "O": ("=; =; <>; <; <=; >; >=; IS DISTINCT FROM",),
    "E": ("year; quarter; month; day; week; isoyear; dow; isodow; doy; hour; minute; second; epoch; century",),
    "U": ("year; quarter; MONTH; week; day; hour; minute; second; decade; never",),
    "Z": ("$'Europe/Berlin'; 'America/Sao_Paulo'; 'Asia/Kathmandu'; 'Pacific/Apia'; 'Africa/Monrovia'; 'UTC'; 'No'",),
    "V": ("'1 day'; '1 month'; '13 months -3 days 01:00:01'; '36 hours'; '0.5 seconds'; '5000 years'",),
    "C": ("'YYYY-MM'; $'DD.MM.YYYY HH24:MI:SS'; 'Mon YY'",),
    "K": ("$'k'; 'k'; 'a.b'; 'é'; '0'; ''; 0; 1; -1",),
    "P": ("'{k}'; $'{k,k}'::text[]; '{k,0}'; ARRAY[$'k', 'é']; '{}'; '{k,NULL}'",),
    "A": (";".join(SCALARS),),
}
# The rows for which the term has a result.
ROWS = "FROM edges WHERE id IN ({ids})"
USES = {
    "NISTJD": [
        f"SELECT id {ROWS} ORDER BY @ DESC, id",
        f"SELECT id {ROWS} ORDER BY @, id LIMIT 40",
        f"SELECT min(id), count(*) {ROWS} GROUP BY @ ORDER BY 1",
        f"SELECT count(DISTINCT @), (SELECT count(*) FROM (SELECT DISTINCT @ {ROWS}) AS own) {ROWS}",
        f"SELECT DISTINCT ON (v) id FROM (SELECT id, w, @ AS v {ROWS}) AS own ORDER BY v DESC, w, id",
        f"SELECT rank() OVER (ORDER BY @), count(*) OVER (PARTITION BY @) {ROWS} ORDER BY id",
    ],
    "NI": [
        f"SELECT sum(@), avg(@), sum(@) FILTER (WHERE i > 0) * 2, min(@), max(@) {ROWS}",
        f"SELECT id / 2, sum(@), avg(@) {ROWS} GROUP BY 1 HAVING sum(@) <> 1.5 ORDER BY coalesce(sum(@), 0), 1",
        f"SELECT sum(@) OVER (ORDER BY id ROWS 1 PRECEDING), avg(@) OVER () {ROWS} ORDER BY id",
        f"SELECT sum(v), sum(v * 2) FROM (SELECT sum(@) AS v {ROWS} GROUP BY id) AS own",
    ],
    "SI": [
        f"SELECT array_agg(@ ORDER BY id)::text, string_agg(@::text, u ORDER BY id) {ROWS} GROUP BY id / 2 ORDER BY id / 2"
    ],
    "D": [f"SELECT sum(@)::text, avg(@)::text {ROWS}"],
    "B": ["SELECT id FROM edges WHERE id IN ({ids}) AND @ ORDER BY id"],
}


def term_of(kind, depth, rng):
    choices = GRAMMAR[kind][-1 if depth > 0 else 0].split(";")
    return re.sub(
        "<([A-Z])>", lambda found: term_of(found[1], depth - rng.randint(1, 2), rng), rng.choice(choices).strip()
    )


def with_parameters(text):
    values = []

    def marked(found):
        if found[1].startswith("'"):
            values.append(found[1][1:-1])
        else:
            values.append(Decimal(found[1]) if "." in found[1] else int(found[1]))
        return "?"

    return re.sub(r"\$('[^']*'|[\d.]+)", marked, text), values


@pytest.fixture(scope="module")
def both():
    """Return a function that runs a statement with and without fast forms, and returns its one outcome."""
    systems = [Quorate(), ExactQuorate()]
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(one.empty_database())[0] for one in systems]

        def run(text, *more):
            text, values = with_parameters(text)
            outcomes = []
            for system, connection in zip(systems, connections, strict=True):
                try:
                    with system.compiling():
                        outcomes.append(repr(connection.execute(text, [*values, *more]).fetchall()))
                except sqlite3.Error as error:
                    outcomes.append(f"error {getattr(error, 'sqlstate', None)}: {error}")
            assert outcomes[0] == outcomes[1], (text, values, more)
            return outcomes[0]

        run(f"CREATE EXTENSION citext; CREATE TABLE edges (id int PRIMARY KEY, {', '.join(COLUMNS)})")
        rng = random.Random(1)
        columns = [rng.sample(([None, *values] * ROW_COUNT)[:ROW_COUNT], ROW_COUNT) for values in COLUMNS.values()]
        for row in zip(range(ROW_COUNT), *columns, strict=True):
            assert run(f"INSERT INTO edges VALUES ({', '.join('?' * len(row))})", *row) == "[]"
        yield run


def valid_ids(both, term):
    query = f"SELECT ({term})::text FROM edges WHERE id BETWEEN ? AND ?"
    outcome = both(query, 0, ROW_COUNT)
    if not outcome.startswith("error"):
        return range(ROW_COUNT)
    if outcome.startswith("error 42"):
        return []
    return [one for one in range(ROW_COUNT) if not both(query, one, one).startswith("error")]


@pytest.mark.parametrize("kind", "NIFSTJBD")
def test_generated_terms_have_the_exact_outcome_in_each_row_and_clause(both, kind):
    seeds = range(sized(quick=6, soak=100))
    valid_count = 0
    for seed in seeds:
        rng = random.Random(seed)
        assert both(f"SET TIME ZONE '{rng.choice(['UTC', 'America/Sao_Paulo', 'Australia/Lord_Howe'])}'") == "[]"
        term = term_of(kind, rng.randint(1, 3), rng)
        if seed % 2:
            term = term.replace("$", "")
        if ids := valid_ids(both, term):
            valid_count += 1
            for use in (use for kinds, uses in USES.items() if kind in kinds for use in uses):
                both(use.format(ids=", ".join(map(str, ids))).replace("@", term))
    assert valid_count >= len(seeds) / 2


REPORT_TERMS = """floor(p / i); ceil(q / p); ceiling(z / 7); trunc(w / h); trunc(p / q, 1); (p / 2)::int; floor(n / 0.3)
p % q; mod(w, i); z % 0.000007; f::int2; f::int8; (p::float8)::int; date_part('epoch', t); date_part('epoch', m)
extract(day FROM t - m); extract(hour FROM t - m); date_part('minute', m - t); extract(epoch FROM t - m) / 86400
extract(year FROM age(t, m)); date_part('month', age(m, d)); extract(month FROM age('2033-03-31 01:00', m))
to_char(t, 'Day, DD Month YY'); to_char(m, 'Dy Mon IYYY-IW'); to_char(d, 'Q')"""


@pytest.mark.parametrize("term", re.split("; |\n", REPORT_TERMS))
def test_terms_of_reports_have_the_exact_outcome_in_each_row(both, term):
    for zone in sized(quick=["America/Sao_Paulo"], soak=["UTC", "Europe/Berlin"]):
        both(f"SET TIME ZONE '{zone}'")
        assert len(valid_ids(both, term)) > 20


def test_aggregates_of_reports_have_the_exact_outcome(both):
    aggregates = [f"{name}({one})" for name in ("stddev", "var_pop") for one in "pnb"]
    aggregates += ["sum(f)", "avg(f)", "avg(1 / f) FILTER (WHERE f <> 0)", "min(t - m)", "jsonb_agg(j)", "corr(p, q)"]
    aggregates += [f"percentile_cont($0.3) WITHIN GROUP (ORDER BY {one})" for one in "pfb"]
    for aggregate in aggregates:
        query = f"SELECT ({aggregate})::text FROM edges WHERE id BETWEEN ? AND ?"
        assert len({both(query, first, first + first % 5) for first in range(0, ROW_COUNT + 1, 3)}) > 3, aggregate


@pytest.mark.parametrize("assignment", ["p = p * $1.1", "q = n", "w = w * q", "n = p - i", "h = p", "u = s || s"])
def test_an_update_stores_and_refuses_the_same_values(both, assignment):
    outcomes = set()
    for row in range(sized(quick=15, soak=ROW_COUNT)):
        both("BEGIN")
        outcomes.add(
            both(f"UPDATE edges SET {assignment} WHERE id BETWEEN ? AND ? RETURNING {assignment[0]}", row, row)
        )
        both("ROLLBACK")
    assert len(outcomes) > 3


def test_quotients_have_all_their_digits(both):
    rng = random.Random(1)
    both("CREATE TABLE ratios (a numeric(15, 2), b numeric(15, 3), c numeric, d int8)")
    digits = [
        rng.choice([1, -1, 1]) * rng.randint(1, 10 ** rng.randint(0, 12)) for _ in range(sized(quick=600, soak=20_000))
    ]
    both(
        f"INSERT INTO ratios SELECT n * 0.01, lag(n) OVER () * 0.001, n % 7 * 0.5, lead(n) OVER () FROM unnest('{{{str(digits)[1:-1]}}}'::int8[]) AS n"
    )
    assert "Decimal" in both(
        "SELECT a / b, b / a, c / a, a / d, d / 100.0, a / a, round(a / b, 2), round(b / 2, 3) FROM ratios"
    )


def test_a_statement_is_compiled_again_for_parameters_of_another_shape(both):
    for factor in ("1.5", "2.25", "3", "1e-20", "12345678901.5", "1e30", "-0.5"):
        assert "Decimal" in both("SELECT sum(p * ?) FROM edges", Decimal(factor))
    for document in COLUMNS["j jsonb"]:
        assert "True" in both("SELECT j @> ?, j -> 'k' = ?, j -> 'k' < ? FROM edges", *[document] * 3)
    for key in ("k", "é", 'a"b', "", "a.b"):
        assert "None" in both("SELECT j ->> ? FROM edges", key)


def test_a_range_of_an_index_has_all_rows_of_a_local_date(both):
    both("SET TIME ZONE 'UTC'")
    both("CREATE TABLE moments AS SELECT id, t FROM edges WHERE t::text !~ '^(0001|9999)'; CREATE INDEX ON moments (t)")
    for zone in ("Pacific/Kiritimati", "Pacific/Pago_Pago"):
        for day in (date(2030, 3, 30), date(2031, 1, 1), date.min, date.max, "infinity", "-infinity"):
            for operator in ("=", "<", "<=", ">", ">="):
                query = f"SELECT id FROM moments WHERE (t AT TIME ZONE ?)::date {operator} ? ORDER BY +id"
                assert both(query, zone, day).startswith("[")


def test_the_table_of_a_zone_has_the_offset_of_each_day():
    for name in sized(quick=["America/Boa_Vista"], soak=sorted(zoneinfo.available_timezones())[::4]):
        shifts = shortcuts._day_shifts(name, "local").decode()
        for day in range(len(shifts) // 6):
            noon = datetime.fromisoformat("1970-01-01 12:00") + timedelta(day)
            local = zones.to_local(noon, zones.zone_named(name))
            assert shifts[6 * day : 6 * day + 6] in ("??????", shortcuts._shift(local - noon).decode()), (name, noon)


def test_no_contraction_changes_the_first_weight_of_a_plain_character():
    for text in letters.table("contractions"):
        assert not text[0].isascii() or dictionary.weights_of(text)[0] == dictionary.weights_of(text[0])


def test_plain_words_are_the_tokens_of_their_text():
    rng = random.Random(1)
    pieces = ["ab", "É", "e", "com", "٣", " ", " ", " ", "\n", "\u2003", "\xa0", "\x1c", *".,;!?-1"]
    texts = ["".join(rng.choices(pieces, k=rng.randint(1, 6))) for _ in range(5000)]
    plain = {text: words for text in texts if (words := search_tokens.plain_words(text))}
    assert len(plain) > 100
    for text, words in plain.items():
        assert [("word", one) for one in words] == [one for one in search_tokens.tokens_of(text) if one.kind != "space"]


UNUSUAL_STATEMENTS = {
    "sums": f"SELECT {', '.join(f'sum(p * i) FILTER (WHERE id > {one})' for one in range(700))} FROM edges",
    "chain": f"SELECT {' + '.join(['p * q'] * 40)}, {' - '.join(['id'] * 60)} FROM edges",
    "nest": f"SELECT {'upper(lower(' * 15}s{'))' * 15} FROM edges",
    "list": f"SELECT j IN ({', '.join(repr(str(one)) for one in range(1100))}) FROM edges",
    "aggregate": "SELECT CASE WHEN count(*) > 0 THEN r END @> '{a}' FROM edges GROUP BY id ORDER BY id",
    "protected": "SELECT count(*) FROM edges AS e WHERE id > 9 AND NOT EXISTS (SELECT 1 FROM edges WHERE h = e.id AND 1 / h > 0)",
}


@pytest.mark.parametrize("name", UNUSUAL_STATEMENTS)
def test_fast_forms_add_no_error_to_a_statement(both, name):
    assert both(UNUSUAL_STATEMENTS[name]).startswith("[(")
