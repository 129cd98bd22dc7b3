"""Rented machines: containers of a fresh Debian with systemd and sshd, each in a network namespace of its own.

They reach no other network. So the image brings the packages that `quorate deploy` installs, for apt and for pip.
Building it takes minutes, and DEPLOY_IMAGE names a folder that keeps it.
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from quorate.lab.processes.children import die_with_parent
from quorate.lab.processes.programs import program
from tests.contract.supervisor.network import Host, host_of

ROOT = Path(__file__).parents[3]
# Those after sudo are the large dependencies of PostgreSQL, which the hosts would all unpack at the same time.
INSTALLED = "systemd,dbus,procps,openssh-server,sudo,libllvm14,libicu72,perl,locales,libxslt1.1"
# The last three are for the image of `deploy/Dockerfile`, whose base this is too.
OFFERED = ("postgresql-15", "ca-certificates", "tini", "postgresql-15-ip4r")
SETUP = """useradd --create-home --password '*' admin
ln -s /usr/local/python/bin/python3 /usr/local/python/bin/python3.14 /usr/local/bin
ln -s /usr/local/python/lib/python3.14 /usr/local/lib
echo 'admin ALL=(ALL) NOPASSWD: ALL' > /etc/sudoers.d/admin
rm -f /etc/apt/sources.list.d/* /usr/sbin/policy-rc.d; rm -rf /var/lib/apt/lists/*
echo 'deb [trusted=yes] file:/srv/debs ./' > /etc/apt/sources.list
printf '[global]\\nno-index = true\\nfind-links = /srv/wheels\\n' > /etc/pip.conf
: > /etc/resolv.conf; : > /etc/machine-id
systemctl mask apt-daily.timer apt-daily-upgrade.timer fstrim.timer e2scrub_all.timer console-getty.service
"""


def run(*command, **options):
    subprocess.run(list(map(str, command)), check=True, **options)


def build_image(image):
    if (image / "srv/complete").exists():
        return
    shutil.rmtree(image, ignore_errors=True)
    download = f"apt-get install --yes --download-only --no-install-recommends {' '.join(OFFERED)}"
    hook = f'mkdir "$1/srv/debs" && chroot "$1" {download} && cp "$1"/var/cache/apt/archives/*.deb "$1/srv/debs"'
    options = ["--variant=apt", f"--include={INSTALLED}", "--skip=cleanup/apt/lists", f"--customize-hook={hook}"]
    options.append("--aptopt=Acquire::Check-Valid-Until false")  # for a mirror that is a snapshot
    run(program("mmdebstrap", package="mmdebstrap"), *options, "bookworm", image)
    with (image / "srv/debs/Packages").open("w") as index:
        run(program("apt-ftparchive", package="apt-utils"), "packages", ".", cwd=image / "srv/debs", stdout=index)
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    needed = [
        *project["dependencies"],
        *project["optional-dependencies"]["tls"],
        *project["optional-dependencies"]["s3"],
    ]
    versions = image / "srv/versions"
    versions.write_text("\n".join(re.findall(r"(?m)^([a-z].*) \\$", (ROOT / "requirements.lock").read_text())))
    pip = [sys.executable, "-m", "pip", "download", "--quiet", "--only-binary=:all:"]
    run(*pip, "--constraint", versions, "--dest", image / "srv/wheels", *needed)
    # Debian 12 has an older Python. That of conda-forge, which `.ci/full` uses, brings its libraries.
    shutil.copytree(sys.base_prefix, image / "usr/local/python", symlinks=True, ignore_dangling_symlinks=True)
    run("chroot", image, "sh", "-ec", SETUP)
    (image / "srv/complete").touch()


def image_in(directory):
    """Return the image, which is built in a directory unless DEPLOY_IMAGE keeps it."""
    build_image(image := Path(os.environ.get("DEPLOY_IMAGE", directory / "image")))
    return image


class Machine:
    """It boots at once. Its changes to the image are in memory."""

    def __init__(self, node, image, directory, public_key, *, has_name_server=False):
        self.host, self.name, self.directory = Host(node), f"db{node}", directory / f"db{node}"
        self.root = self.directory / "root"
        self.directory.mkdir()
        self.host.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", self.directory)
        self.host.run("mkdir", self.root, self.directory / "upper", self.directory / "work")
        layers = f"lowerdir={image},upperdir={self.directory}/upper,workdir={self.directory}/work"
        self.host.run("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
        inside = Path(f"{self.host.root}{self.root}")
        (inside / "etc/ssh/sshd_config.d/keys.conf").write_text("AuthorizedKeysFile /etc/ssh/authorized_keys\n")
        (inside / "etc/ssh/authorized_keys").write_text(public_key)
        (inside / "etc/hostname").write_text(self.name)
        (inside / "etc/hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n")
        if has_name_server:
            (inside / "etc/resolv.conf").write_text(f"nameserver {host_of(100)}\n")
        # Each systemd needs a control group of its own, which is made below that of this process.
        self._groups = [group / f"quorate-test-{os.getpid()}-{node}" for group in _own_groups()]
        for group in self._groups:
            group.mkdir()
        joining = "".join(f"echo $$ > {group}/cgroup.procs; " for group in self._groups)
        options = ["--boot", "--quiet", "--register=no", "--keep-unit", "--resolv-conf=off", "--link-journal=no"]
        options += ["--timezone=off", "--console=pipe"]
        options += [f"--machine=quorate-test-{os.getpid()}-{node}", f"--directory={self.root}"]
        nspawn = [program("systemd-nspawn", package="systemd-container"), *options]
        with (directory / f"{self.name}.log").open("w") as log:
            self._process = subprocess.Popen(
                [*self.host.prefix, "sh", "-c", f'{joining}exec "$@"', "sh", *nspawn],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                preexec_fn=die_with_parent,
            )

    def close(self):
        # The first signal asks for a shutdown, and the second one ends the container.
        for timeout_s in (1, 60):
            self._process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(timeout_s)
        self.host.close()
        for group in self._groups:
            for folder, _folders, _files in os.walk(group, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(folder)


def _own_groups():
    """Return the control groups of this process that systemd uses: that of version 2, and its own of version 1."""
    top, paths = Path("/sys/fs/cgroup"), {}
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _number, controller, path = line.split(":", 2)
        paths[controller] = path.lstrip("/")
    if (top / "cgroup.procs").exists():
        return [top / paths[""]]
    return [top / "unified" / paths[""], top / "systemd" / paths["name=systemd"]]
