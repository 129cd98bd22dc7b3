"""Threads of a new process may all decode their first value of a type at the same time.

Before version 0.23, msgspec shared its description of a type while it was still filling it in. A second thread then
ended the process with a segmentation fault.
"""

import subprocess
import sys

import pytest

# msgspec calls Python to read the annotations of `Item`. That is where another thread can get its turn.
PROGRAM = """
import dataclasses, sys, threading, typing
import msgspec
from quorate.kernel import Codec

def decode():
    print(Codec(Order).decode(data) == order)

def int_after_the_other_thread():
    if other.ident is None:
        other.start()
        other.join()
    return int

class Item(msgspec.Struct):
    count: "int_after_the_other_thread()"

Order = {
    "struct": msgspec.defstruct("Order", [("item", Item)]),
    "dataclass": dataclasses.make_dataclass("Order", [("item", Item)]),
    "named tuple": typing.NamedTuple("Order", [("item", Item)]),
    "typed dict": typing.TypedDict("Order", {"item": Item}),
}[sys.argv[1]]
order = Order(item=Item(3))
data = msgspec.msgpack.encode(order)
other = threading.Thread(target=decode)
decode()
"""


@pytest.mark.parametrize("kind", ["struct", "dataclass", "named tuple", "typed dict"])
def test_a_thread_decodes_a_type_that_another_is_still_inspecting(kind):
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, kind], capture_output=True, text=True, timeout=60, check=False
    )

    assert (done.returncode, done.stdout) == (0, "True\nTrue\n"), done.stderr
