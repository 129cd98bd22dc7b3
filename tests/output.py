"""Reads the output of a process with a deadline, so that a missing line fails one test and shows what came instead."""

import os
import select
import time

import pytest


class Output:
    def __init__(self, pipe, timeout_s=60):
        self._descriptor, self._timeout_s = pipe.fileno(), timeout_s
        self._data, self._position = b"", 0

    def until(self, text):
        """Return the next line that has a text, and skip those before it."""
        deadline = time.monotonic() + self._timeout_s
        while line := self._line(deadline, repr(text)):
            if text in line:
                return line
        pytest.fail(f"the output ended without {text!r}:\n{self._data.decode()}")

    def rest(self):
        deadline = time.monotonic() + self._timeout_s
        return "".join(iter(lambda: self._line(deadline, "the end"), ""))

    def _line(self, deadline, awaited):
        while not (end := self._data.find(b"\n", self._position) + 1):
            if not select.select([self._descriptor], [], [], max(0, deadline - time.monotonic()))[0]:
                raise TimeoutError(
                    f"waited {self._timeout_s} s for {awaited} after this output:\n{self._data.decode()}"
                )
            if not (data := os.read(self._descriptor, 65_536)):
                end = len(self._data)
                break
            self._data += data
        line, self._position = self._data[self._position : end], end
        return line.decode()
