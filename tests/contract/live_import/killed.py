"""`python killed.py N ARGUMENT…` runs a command of `quorate`, and kills it before its change number N of a database."""

import itertools
import os
import re
import signal
import sys

from quorate.cli.app import main
from quorate.postgresql.imports.clients import Clients
from quorate.postgresql.moves.link import Link
from quorate.postgresql.session import Session

CHANGE = re.compile(
    r"(?m)(^|; )(CREATE|ALTER|DROP|COMMENT|DELETE|UPDATE|GRANT|REVOKE|REFRESH|LOCK|ANALYZE)\b"
    r"|setval|pg_\w+_replication_slot\(|pg_terminate_backend|CREATE_REPLICATION_SLOT"
)
numbers, last_number = itertools.count(1), int(sys.argv.pop(1))


def watch(owner, name, *, is_always_change=False):
    original = getattr(owner, name)

    def watched(self, first, *others, **options):
        if (is_always_change or CHANGE.search(first)) and next(numbers) == last_number:
            print(f"killed before {str(first)[:60]!r}", flush=True)
            os.kill(os.getpid(), signal.SIGKILL)
        return original(self, first, *others, **options)

    setattr(owner, name, watched)


watch(Link, "_exchange")
watch(Session, "rows")
watch(Clients, "pipe", is_always_change=True)
main()
