"""`quorate up` on free ports."""

import contextlib
import subprocess
import sys

from quorate.base.runtime import free_address
from tests.output import Output


@contextlib.contextmanager
def local_cluster(directory, *options, prelude=""):
    """Yield the URL of one node, and the output of the command, which must end with status 0."""
    address = free_address()
    command = [sys.executable, "-c", f"{prelude}\nfrom quorate.cli import main; main()", "up", "--nodes=1"]
    command += [f"--dir={directory}", f"--port={address.port}", "--postgresql-port=0", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        try:
            yield f"quorate://{address}", Output(process.stdout)
        finally:
            process.terminate()
            process.communicate()
    assert process.returncode == 0
