"""Names the source on which tests run, so that their results count for no other."""

import hashlib
import subprocess


def current_commit() -> str:
    """Return the commit of a checkout, with a digest of its uncommitted changes and new files if it has any."""

    def git(*arguments: str | bytes) -> bytes:
        return subprocess.run(["git", *arguments], capture_output=True, check=False).stdout

    commit = git("rev-parse", "--short", "HEAD").decode().strip() or "unknown"
    new_files = git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0")[:-1]
    changes = git("diff", "--binary", "HEAD") + b"".join(new_files) + git("hash-object", "--", *new_files)
    return f"{commit}-dirty-{hashlib.sha256(changes).hexdigest()[:8]}" if changes else commit
