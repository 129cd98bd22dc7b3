"""Which project of a cluster stores its services without its name; see `services/scopes.py`."""

import hashlib
from typing import Final

from quorate.base.common.ticket_reports import REPORT_PREFIX

OWNER_KEY: Final = REPORT_PREFIX + b"~owner"
"""Has the digest of that project, or UNDECIDED. The logins of all projects reach it, also those of release 0.6.0."""
UNDECIDED: Final = b"undecided"
TESTS_PREFIX: Final = "test_"
"""Begins the names that Django's tests give a project."""
SERVICE_KINDS: Final = ("workflow.", "schedule.")
"""The queues of these services have this before the name of their project."""


def digest_of_project(name: str) -> str:
    """Return what stands for a project where the other projects can read it."""
    return hashlib.blake2b(name.encode(), digest_size=16, person=b"project 1").hexdigest()
