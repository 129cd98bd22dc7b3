"""Runs one target with atheris. The arguments are its name and options of libFuzzer, or a file to repeat."""

import gc
import resource
import sys
import zlib
from pathlib import Path
from tempfile import TemporaryDirectory
from types import FunctionType

import atheris

from tests.fuzz.targets import MODULES, TARGETS, check, check_stretched


def main(name, *options):
    target = TARGETS[name]
    # Only the parser: it would take most of a minute to instrument all that is imported.
    for function in [one for one in gc.get_objects() if type(one) is FunctionType]:
        if (function.__module__ or "").removeprefix("quorate.").startswith(MODULES[name]):
            atheris.instrument_func(function)

    def run(data):
        check(target, data)
        if zlib.crc32(data) % 256 == 0:
            check_stretched(target, data)

    # A parser that trusts a length then raises MemoryError, instead of exhausting the machine.
    resource.setrlimit(resource.RLIMIT_DATA, (2 << 30, 2 << 30))
    with TemporaryDirectory() as scratch:
        (corpus := Path(scratch, "corpus")).mkdir()
        for number, seed in enumerate(target.seeds):
            (corpus / str(number)).write_bytes(seed)
        words = ("".join(f"\\x{byte:02x}" for byte in word) for word in target.words)
        Path(scratch, "words").write_text("".join(f'"{word}"\n' for word in words))
        inputs = [] if any(not option.startswith("-") for option in options) else [str(corpus)]
        atheris.Setup([name, f"-dict={scratch}/words", "-max_len=2048", "-timeout=120", *options, *inputs], run)
        atheris.Fuzz()


if __name__ == "__main__":
    main(*sys.argv[1:])
