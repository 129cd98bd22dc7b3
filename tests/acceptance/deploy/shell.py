"""The operator's shell, and an S3 server for it."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

from quorate.lab.processes.children import die_with_parent
from quorate.lab.processes.programs import program
from tests.acceptance.deploy.machines import run
from tests.contract.supervisor.network import host_of

SECRET = "only-for-tests"


class Operator:
    """A shell in an empty directory, whose ssh logs in as an ordinary user with sudo."""

    def __init__(self, directory):
        self.directory, self.url = directory, ""
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / "key")
        options = f"User admin\nIdentityFile {directory}/key\nIdentitiesOnly yes\nIdentityAgent none\nLogLevel error\n"
        options += f"UserKnownHostsFile {directory}/known\nStrictHostKeyChecking accept-new\nBatchMode yes\n"
        (directory / "ssh-config").write_text(options)
        self.ssh = f"ssh -F {directory}/ssh-config"
        self.deploy = f"quorate deploy cluster --ssh '{self.ssh}'"
        self.variables = {
            name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "QUORATE_"))
        }
        self.variables |= {"AWS_ACCESS_KEY_ID": SECRET, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ALLOW_HTTP": "true"}
        self.variables |= {"AWS_ENDPOINT_URL": f"http://{host_of(100)}:9000", "AWS_REGION": "us-east-1"}
        self.variables["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"

    def begin(self, command):
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "start_new_session": True}
        return subprocess.Popen(["bash", "-c", command], cwd=self.directory, env=self.variables, **options)

    def run(self, command, status=0):
        print(f"$ {command}", flush=True)
        with self.begin(command) as process:
            lines = [print(line, end="", flush=True) or line for line in process.stdout]
        assert status in (None, process.returncode)
        return "".join(lines)

    def on(self, node, command, status=0):
        return self.run(f"{self.ssh} {host_of(node)} sudo sh <<'END'\n{command}\nEND", status)


@contextlib.contextmanager
def bucket(directory):
    """Within `own_network`, serve s3://acme."""
    (directory / "s3/acme").mkdir(parents=True)
    variables = {"MINIO_ROOT_USER": SECRET, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_BROWSER": "off"}
    variables |= {"MINIO_UPDATE": "off", "HOME": str(directory)}
    command = [program("minio", package="minio-server"), "server", "--quiet", "--address", f"{host_of(100)}:9000"]
    with subprocess.Popen([*command, directory / "s3"], env=variables, preexec_fn=die_with_parent) as server:
        try:
            yield
        finally:
            server.kill()
