"""`python -m quorate worker`. There is no script `quorate` here, because it would hide that of quorate-db."""

import sys

try:
    from quorate.cli import main

    main()
except ModuleNotFoundError as error:
    if error.name in ("typer", "rich"):
        sys.exit("`python -m quorate worker` needs the extra `worker` of quorate-client")
    if (error.name or "").partition(".")[0] != "quorate":
        raise
    sys.exit(str(error))
