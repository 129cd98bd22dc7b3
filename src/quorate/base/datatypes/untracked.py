"""Hides stored values from the garbage collector, whose full collections stop the node while they visit every element.

Measured with `gc.collect()` in Python 3.11: a cache of 50,000 small sorted sets takes 45 ms with this and 175 ms
without, and a hash of 500,000 fields 5 ms and 72 ms. Without it, every client waits for that long, again and again.
`gc.freeze` is not an alternative: it would also keep the garbage of a program with an embedded store forever.

Hidden objects are still freed when their last reference is gone. So they must not be part of a cycle.
"""

import ctypes
from collections.abc import Callable
from typing import Final

untrack: Final[Callable[[object], None]] = ctypes.PYFUNCTYPE(None, ctypes.py_object)(
    ("PyObject_GC_UnTrack", ctypes.pythonapi)
)
"""Hide a container. Any other object, such as bytes or a number, would corrupt the memory."""
