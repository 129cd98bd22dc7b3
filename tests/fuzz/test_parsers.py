"""No input makes one of our parsers raise an unexpected error, or take more than linear time."""

import itertools
import os
import random
import subprocess
import sys
from pathlib import Path

import apsw
import pytest

from quorate.sql.text import split_statements
from tests.costs import assert_linear
from tests.fuzz.targets import EDN, MODULES, SNAPSHOT, TARGETS, Target, check, check_stretched

POST = b"POST /v3/kv/put HTTP/1.1\r\nHost: a\r\n"
CHUNKED = POST + b"Transfer-Encoding: chunked\r\n\r\n"
NESTED = b"\x91" * 30_000 + b"\0"


def with_mark(mark):
    return SNAPSHOT.replace(b"\xc4\0", b"\xc5" + len(mark).to_bytes(2) + mark)


# Each of these once raised an exception or took too long.
FOUND = {
    "another type after an argument": ("resp", b"*2\r\n$3\r\nGETxx:1\r\n"),
    "a long array after an argument": ("resp", b"*2\r\n$3\r\nGETxx*99999999\r\n"),
    "long arrays within each other": ("resp", b"*9999\r\n" * 1_000),
    "an empty text": ("edn", b""),
    "discards": ("edn", b"#_" * 5_000),
    "maps as keys": ("edn", b"{" * 24 + b'"a"' + b" 1}" * 24),
    "a long integer": ("edn", b"9" * 5_000),
    "half a character": ("edn", EDN.replace(b"u00e9", b"ud83d")),
    "a long integer in JSON": ("histories", b"[" + b"9" * 5_000 + b"]"),
    "a long process": ("histories", b"jepsen.util - " + b"9" * 5_000 + b" :invoke :read nil"),
    "ordinals without frames": ("log", b"\1" + bytes(7) + b"\x7f" * 8),
    "a reply without a tag": ("snapshot", SNAPSHOT.replace(b"\x92\x04\xa2OK", b"\x90")),
    "nested lists in a checkpoint": ("snapshot", SNAPSHOT.replace(b"\x92\x04\xa2OK", NESTED)),
    "nested lists in a mark": ("snapshot", with_mark(b"\x94\1\x91\x91\1\xc2" + NESTED)),
    "a mark with a text that is not UTF-8": ("snapshot", with_mark(b"\x94\1\x91\x91\1\xc2\xa1\xff")),
}
# Each of these once took quadratic time, or looked so: the start, the repeated part, its count, and the end.
REPETITIONS = {
    "spaces in a header": ("http", b"GET / HTTP/1.0\r\nA: ", b" \t", 3_500, b"\1\r\n\r\n"),
    "spaces before a zero byte": ("http", b"GET / HTTP/1.0\r\nA: ", b" \t", 3_500, b"\0\r\n\r\n"),
    "a long head in one read": ("json-gateway", POST + b"A:", b" \t", 14_000, b"\0\r\n\r\n"),
    "spaces in a trailer": ("json-gateway", CHUNKED + b"0\r\nA:", b" \t", 3_500, b"\0\r\n\r\n"),
    "spaces after the size of a chunk": ("json-gateway", CHUNKED + b"1;", b" \t", 3_500, b"\n\r\n"),
    "spaces in a log line": ("histories", b"jepsen.util - 1 :", b" \t", 14_000, b"x"),
    "the beginnings of mail addresses": ("sql-documents", b"", b"a@", 4_000, b"b.org"),
}


def mutated(target, rng):
    data = bytearray(rng.choice(target.seeds))
    for _ in range(rng.randint(1, 3)):
        start, other = rng.randrange(len(data) + 1), rng.randrange(len(data) + 1)
        new = rng.choice([rng.randbytes(1), bytes([rng.randrange(9)]), rng.choice(target.words), data[other:][:9], b""])
        data[start : start + rng.choice([0, len(new), len(new), 1])] = new
    return bytes(data)


@pytest.mark.parametrize("name", TARGETS)
def test_valid_input_is_read_and_mutations_of_it_are_harmless(name):
    target, rng = TARGETS[name], random.Random(name)
    assert all(map(target.run, target.seeds))
    for number in range(150):
        data = mutated(target, rng)
        if number % 50 == 0:
            check_stretched(target, data)
        else:
            check(target, data)


@pytest.mark.parametrize("case", FOUND)
def test_what_once_failed_is_harmless(case):
    name, data = FOUND[case]
    check(TARGETS[name], data)


@pytest.mark.parametrize("case", REPETITIONS)
def test_a_long_repetition_takes_linear_time(case):
    name, start, part, count, end = REPETITIONS[case]
    assert_linear(TARGETS[name].run, lambda size: start + part * size + end, count)


def test_sql_is_split_where_sqlite_ends_a_statement_and_in_linear_time():
    rng, words = random.Random(1), [*"'\"`[];;\n-/*a", "--", "/*", "*/"]
    for _ in range(2_000):
        text, expected = "".join(rng.choices(words, k=12)), [""]
        for character in text:
            expected[-1] += character
            if character == ";" and apsw.complete(expected[-1]):
                expected.append("")
        assert list(split_statements(text.splitlines(keepends=True))) == [one for one in expected if one.strip()]
    assert_linear(lambda text: list(split_statements([text])), lambda size: f"SELECT '{'&lt;' * size}';", 40_000)


def test_the_comparisons_find_a_quadratic_parser_and_one_that_trusts_a_number():
    with pytest.raises(AssertionError, match="8 times as much of the input"):
        assert_linear(lambda data: [sum(data[start:]) for start in range(len(data))], bytes, 8_000)
    with pytest.raises(AssertionError, match="times as long"):
        check(Target(lambda data: sum(range(int(data))), [b"1000"], []), b"20000000")


def test_one_slow_run_of_the_reference_excuses_nothing(monkeypatch):
    times_s = itertools.cycle([0.064, 0.005, 0.001, 0.001])
    monkeypatch.setattr("tests.costs.processor_s", lambda _: next(times_s))
    with pytest.raises(AssertionError, match="took 64 times as long"):
        assert_linear(len, bytes, 8)


@pytest.mark.parametrize("name", TARGETS)
def test_each_target_names_loaded_modules_for_the_guided_search(name):
    assert set(MODULES[name]) <= {module.removeprefix("quorate.") for module in sys.modules}


@pytest.mark.long
@pytest.mark.parametrize("name", TARGETS)
def test_a_guided_search_finds_nothing(name, tmp_path):
    """The output names the file with the failing input; `python -m tests.fuzz.search NAME FILE` repeats it."""
    options = [f"-max_total_time={os.environ.get('FUZZ_SECONDS', '120')}", f"-artifact_prefix={tmp_path}/"]
    command = [sys.executable, "-m", "tests.fuzz.search", name, *options]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, check=False)
    assert done.returncode == 0, (done.stdout[-3_000:] + done.stderr[-3_000:]).decode(errors="replace")
