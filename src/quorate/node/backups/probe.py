"""The child process by which a standby tries its login to S3; see `node/process/backup_process.py`.

Its arguments are the repository and the id of the node. It prints the names in the folder `keys`.
"""

import sys

from quorate.kernel.errors import UsageError
from quorate.node.backups.objects import open_objects

if __name__ == "__main__":
    try:
        objects = open_objects(sys.argv[1], patience_s=15)
        objects.create(f"nodes/{sys.argv[2]}", b"")
        sys.stdout.write("\n".join(objects.names("keys")))
    except (UsageError, OSError) as cause:
        sys.exit(str(cause))
