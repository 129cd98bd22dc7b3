"""Runs the image with Docker's Compose on podman. Each engine has its own storage, and no engine reaches a registry."""

import json
import os
import shutil
import subprocess
import sys

import yaml

from quorate import __version__
from quorate.cli.deploy import wheel
from quorate.lab.processes.children import die_with_parent
from quorate.lab.processes.programs import program
from tests.waiting import wait_until

BASE = "localhost/base"
# Compose completes a short name in this way.
IMAGE = f"docker.io/library/quorate:{__version__}"
LIMITS = {"nofile": 16_384, "nproc": 4_096}
# crun refuses machines with both versions of control groups.
SETTINGS = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
tmp_dir = "{directory}/tmp"
[network]
network_backend = "netavark"
network_config_dir = "{directory}/networks"
"""
STORAGE = """
[storage]
driver = "overlay"
graphroot = "{directory}/storage"
runroot = "{directory}/run"
[storage.options]
additionalimagestores = {stores}
"""


class Engine:
    """`prefix` enters the namespaces of its machine. It also sees the images of the engine `images`."""

    def __init__(self, directory, *, prefix=(), images=None):
        self.directory, self._prefix, self._service = directory, prefix, None
        self._podman = [program("podman", package="podman")]
        program("runc", package="runc")
        (directory / "tmp").mkdir(parents=True, exist_ok=True)
        stores = json.dumps([f"{images.directory}/storage"] if images else [])
        (directory / "containers.conf").write_text(SETTINGS.format(directory=directory))
        (directory / "storage.conf").write_text(STORAGE.format(directory=directory, stores=stores))
        self._variables = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "CONTAINERS_CONF": f"{directory}/containers.conf",
            "CONTAINERS_STORAGE_CONF": f"{directory}/storage.conf",
            "DOCKER_HOST": f"unix://{directory}/socket",
        }

    def _run(self, command, status=0, **options):
        print("$", *command, flush=True)
        options |= {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": 500}
        done = subprocess.run([*self._prefix, *map(str, command)], env=self._variables, check=False, **options)
        print(done.stdout[-3_000:], end="", flush=True)
        assert status in (None, done.returncode)
        return done

    def podman(self, *words, status=0, **options):
        return self._run([*self._podman, *words], status, **options)

    def compose(self, file, *words, stdin=subprocess.DEVNULL):
        if self._service is None:
            command = [*self._prefix, *self._podman, "system", "service", "--time=0", self._variables["DOCKER_HOST"]]
            self._service = subprocess.Popen(command, env=self._variables, preexec_fn=die_with_parent)
            wait_until((self.directory / "socket").exists, "the socket of podman")
        # With any limit in a file, podman asks for more processes than a machine may allow.
        given = yaml.safe_load(file.read_text())["services"]
        services = {name: {"ulimits": LIMITS | own.get("ulimits", {})} for name, own in given.items()}
        (limits := self.directory / "limits.yaml").write_text(json.dumps({"services": services}))
        command = [program("docker-compose", package="docker-compose"), "--file", file, "--file", limits, *words]
        return self._run(command, stdin=stdin).stdout

    def inside(self, container, script, status=0):
        return self.podman("exec", container, "sh", "-ec", script, status=status).stdout

    def wait_for_health(self, container):
        """Do what `--wait` does. Without systemd, podman runs a health check only on request."""

        def is_healthy():
            return not self.podman("healthcheck", "run", container, status=None).returncode

        wait_until(is_healthy, f"the health of {container}", timeout_s=180, interval_s=1)

    def close(self):
        for container in self.podman("ps", "--all", "--format={{.Names}}").stdout.split():
            self.podman("logs", "--tail=20", container, status=None)
        self.podman("rm", "--all", "--force", "--time=0", status=None)
        if self._service is not None:
            self._service.kill()
            self._service.wait()


def build_images(base):
    """Return an engine with `IMAGE`, and with the tag `next`, which adds an extension. A second call reuses layers."""
    engine = Engine(base.with_name(f"{base.name}-containers"), prefix=("unshare", "--mount", "--net"))
    if engine.podman("image", "exists", BASE, status=None).returncode:
        with subprocess.Popen(["tar", "-c", "--exclude=./dev/*", "-C", base, "."], stdout=subprocess.PIPE) as archive:
            engine.podman(
                "import",
                "--change=ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
                "-",
                BASE,
                stdin=archive.stdout,
            )
    shutil.rmtree(context := engine.directory / "context", ignore_errors=True)
    subprocess.run([sys.executable, "-m", "quorate", "cluster", "files", context], check=True)
    (context / "dist").mkdir()
    (context / "dist" / wheel.WHEEL_NAME).write_bytes(wheel.packed(wheel.wheel_files()))
    build = ["build", "--format=docker", "--pull=never", "--network=host", "--file", context / "deploy/Dockerfile"]
    build += ["--ignorefile", context / "deploy/Dockerfile.dockerignore", f"--build-arg=BASE={BASE}"]
    engine.podman(*build, "--tag", IMAGE, context)
    engine.podman(*build, "--build-arg=PACKAGES=postgresql-15-ip4r", "--tag", f"{IMAGE}-next", context)
    return engine
