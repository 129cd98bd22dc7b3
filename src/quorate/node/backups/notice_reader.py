"""The child process by which a node reads the notices in a bucket; see `node/process/succession_notices.py`."""

import sys

from quorate.kernel.errors import UsageError
from quorate.node.backups.objects import open_objects
from quorate.node.process.succession_notices import FOLDER, OBJECTS, newest_notices

if __name__ == "__main__":
    try:
        bucket = open_objects(sys.argv[1], patience_s=3)
        names = newest_notices(bucket.names(FOLDER))
        sys.stdout.buffer.write(OBJECTS.encode({name: bucket.read(f"{FOLDER}/{name}") for name in names}))
    except (UsageError, OSError) as cause:
        sys.exit(str(cause))
