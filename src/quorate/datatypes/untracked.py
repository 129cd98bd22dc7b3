"""Hides stored values from the garbage collector, which would stop the node for 200 ms to visit all their elements.

They are still freed when their last reference is gone. So only objects that are in no cycle may be hidden.
"""

import ctypes
from collections.abc import Callable
from typing import Final

untrack: Final[Callable[[object], None]] = ctypes.PYFUNCTYPE(None, ctypes.py_object)(
    ("PyObject_GC_UnTrack", ctypes.pythonapi)
)
"""Hide a container. Any other object, such as bytes or a number, would corrupt the memory."""
