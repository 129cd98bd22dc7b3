"""`python -m quorate.cli.deploy.backup_count FILE` prints how many backups the repository of a node's file has.

It runs on the host, which may be the only machine that reaches the repository.
"""

import os
import sys
from pathlib import Path

from quorate.kernel.errors import QuorateError
from quorate.node.backups import open_objects
from quorate.node.process.config_file import load_config

if __name__ == "__main__":
    try:
        settings = load_config(Path(sys.argv[1])).backups
        os.environ.update(settings.environment)
        sys.stdout.write(f"backups {len(open_objects(settings.repository).names('backups'))}\n")
    except (QuorateError, OSError) as cause:
        sys.exit(f"the repository of the backups cannot be read: {cause}")
