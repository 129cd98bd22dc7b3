"""Warns of plain keys that tests have used. Unlike queues and caches, those are the project's real ones.

The warning is logged when the process ends. Earlier, a test runner would hide it with the output of a passing test.
"""

import logging
import multiprocessing.util
import os
from typing import Final

from quorate.base.common.key_positions import routing_keys

log: Final = logging.getLogger("quorate.django.tests")

_OWN_PREFIXES: Final = (b"quorate:", b"django:{")
_NAMED_COUNT_MAX: Final = 5
# By the id of the process, because those of `--parallel` are forked.
_named: Final[dict[int, set[bytes]]] = {}


def note_command(args: list[bytes]) -> None:
    """Remember the plain keys of a command that a test has sent."""
    for key in routing_keys(args, with_locks=False):
        if not key.startswith(_OWN_PREFIXES):
            if os.getpid() not in _named:  # the processes of --parallel skip `atexit`
                multiprocessing.util.Finalize(None, _warn, exitpriority=0)
            if len(keys := _named.setdefault(os.getpid(), set())) < _NAMED_COUNT_MAX:
                keys.add(key)


def _warn() -> None:
    log.warning(
        "the tests have used real keys of the cluster, such as %s. Only databases, caches, files and services "
        "are separated. Give the tests their own cluster or `directory`, or their own prefix for these keys",
        ", ".join(repr(key.decode(errors="replace")) for key in sorted(_named[os.getpid()])),
    )
