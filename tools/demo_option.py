"""For `make demo`: prints `--run-postgresql` if this machine can run that, and otherwise says what it lacks."""

import sys

from quorate.kernel.errors import UsageError
from quorate.lab.systems.postgresql_proxies import require_programs

try:
    require_programs()
except UsageError as cause:
    sys.stderr.write(f"This demo uses the embedded tables. It would use a real PostgreSQL, but: {cause}\n\n")
else:
    sys.stdout.write("--run-postgresql\n")
