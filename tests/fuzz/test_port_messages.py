"""No bytes make a session of the PostgreSQL port fail in an unexpected way, or leave it unusable."""

import contextlib
import random
import sqlite3

import pytest

import quorate.sync
from quorate.sim.postgres.backend import message
from quorate.sql.typed.type_oids import numbers_of
from quorate.sql.typed.wire.binary_values import binary_form
from quorate.sql.typed.wire.copy_statements import parse_copy
from quorate.sql.typed.wire.values import WireColumn, row_reader, row_writer
from quorate.sqlbase.values import FORMS, SqlType
from tests.contract.port.test_messages import COPIES, DESCRIBED, SCHEMA, SIMPLE, VALUES, parts
from tests.contract.port.wire import (
    COPY_DONE,
    SYNC,
    LocalSession,
    bind,
    comparable,
    copy_in,
    describe,
    execute,
    extended,
    parse,
    query,
)
from tests.searches import search, sized

pytestmark = pytest.mark.slow

BYTES = [b"", b"\0", b"\xff" * 4, b"\x7f\xff\xff\xff", b"\x80\0", b"\1", b'"', b"\\", b"\r", b"\n", b"\\.", b","]
TEXTS = [
    *(one for one in parts(SIMPLE) + parts(DESCRIBED) if "sleep" not in one and "series" not in one),
    *(f"COPY {text}" for text, _ in COPIES),
    "CALL quorate.put ( 'q' , '[1]' , delay => '1 s' , priority => 1 , key => 'k' )",
    "CREATE DATABASE d WITH TEMPLATE = template0 ENCODING 'UTF8' CONNECTION LIMIT -1",
]
WORDS = [
    *sorted({word for text in TEXTS for word in text.split()}),
    *["(", ")", "''", '""', "$0", "$99999", "9" * 30] * 9,
]


def damaged(rng, data):
    for _ in range(rng.randint(1, 3)):
        at = rng.randint(0, len(data))
        new = rng.choice([*BYTES, rng.randbytes(2)])
        data = data[:at] + new + data[at + rng.choice([0, 1, len(new), len(new)]) :]
    return data


def request_of(rng):
    words = rng.choice(TEXTS).replace("(", " ( ").replace(")", " ) ").split()
    at = rng.randrange(len(words))
    words[at : at + rng.choice([0, 1, 1, 99])] = rng.choices(WORDS, k=rng.randrange(2))
    text = " ".join(words)
    if rng.random() < 0.4:
        return copy_in(text, damaged(rng, b"7\t1\n"))
    if rng.random() < 0.5:
        return extended(text, *rng.choices([b"1", b"{}", None], k=text.count("$"))) + COPY_DONE
    messages = [parse("SELECT $1", oids=[23]), bind(b"1234", given=1), describe("P"), execute(), message(b"C", b"P\0")]
    at = rng.randrange(len(messages))
    messages[at] = message(bytes([rng.choice(messages[at][:1] * 9 + b"QPBDECHFf")]), damaged(rng, messages[at][5:]))
    return b"".join(messages)


@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_damaged_messages_and_statements(seed):
    rng = random.Random(seed)
    with quorate.sync.open(":memory:") as db, contextlib.closing(LocalSession(db)) as session:
        session.exchange(query(SCHEMA))
        for _ in range(sized(quick=300, soak=800)):
            request = request_of(rng)
            answer = [comparable(*one) for one in session.exchange(request + SYNC + query("ROLLBACK; SELECT 1"))]
            assert (b"E", "XX000") not in answer, request
            assert (b"C", b"SELECT 1\0") in answer[-3:], request


@pytest.mark.parametrize("seed", search(range(30), quick_count=1))
def test_a_damaged_binary_value_is_refused_or_is_a_value_of_its_type(seed):
    rng = random.Random(seed)
    for name in sorted(VALUES.keys() & FORMS.keys()):
        forms = list(map(FORMS[name].parse, VALUES[name].split(" | ")))
        samples = [(SqlType(name), one) for one in forms] + [(SqlType(name).array, FORMS[f"{name}[]"].pack(forms))]
        for kind, form in samples * 20:
            columns = [WireColumn("", kind, numbers_of(kind), 1)]
            try:
                row = row_reader(columns, [True], "")([damaged(rng, binary_form(kind, 1).write(form))])
            except sqlite3.Error:
                continue
            assert row_reader(columns, [False], "")(row_writer(columns, [False], "")(row)) == row


@pytest.mark.parametrize("options", ["", "CSV", "CSV ESCAPE '\\'", "BINARY"])
def test_the_rows_of_copy_do_not_depend_on_where_its_pieces_end(options):
    def rows_in(pieces):
        reader = statement.format_for("ab")
        try:
            return [row for piece in [*pieces, b""] for row in reader.read(piece, is_last=not piece)]
        except sqlite3.Error as error:
            return error.sqlstate

    rng = random.Random(options)
    statement = parse_copy(f"COPY t FROM STDIN {options}")
    writer = statement.format_for("ab")
    for _ in range(300):
        rows = [rng.choices([*BYTES, None], k=2) for _ in range(3)]
        data = writer.opening + b"".join(map(writer.written, rows)) + writer.closing
        assert rows_in([data]) == rows
        data = damaged(rng, data)
        assert rows_in([data]) == rows_in([bytes([one]) for one in data]), data
