"""A cluster from `quorate init --run-postgresql`, with TLS and passwords, whose nodes have machines of their own."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from functools import cached_property
from pathlib import Path

import msgspec
import psutil
import psycopg

from quorate.base.common.backend import PostgresqlInfo
from quorate.cli.access import Access
from quorate.kernel.errors import QuorateError
from quorate.lab.processes import program
from quorate.lab.processes.children import die_with_parent
from quorate.node.process import provisioning
from quorate.postgresql.programs import Programs
from tests.contract.supervisor.names import name_of, own_names
from tests.contract.supervisor.network import Host, host_of, own_network
from tests.waiting import WAIT_S, wait_until

SETTINGS = {"shared_buffers": "16MB", "dynamic_shared_memory_type": "mmap", "wal_keep_size": "48MB"}
RELAY_COUNT = 3


def send(processes, number):
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)


def kill(processes):
    send(processes, signal.SIGSTOP)  # so that none reacts to the death of another
    send(processes, signal.SIGKILL)


def family(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return [process, *process.children(recursive=True)]
    return []


def title_of(process):
    with contextlib.suppress(psutil.NoSuchProcess):
        return " ".join(process.cmdline())
    return ""


class Machine:
    def __init__(self, rig, node):
        self.rig, self.node, self.host = rig, node, Host(node)
        self.name = rig.name_of(node)
        self.config = rig.directory / f"node-{node}.toml"
        self.log = rig.directory / f"node-{node}.log"
        self.disk = rig.directory / f"disk-{node}"
        self.disk.mkdir(mode=0o755)
        # As the node sees it; a file system that is mounted there is visible only through `host.root`.
        self.data = Path(f"{self.host.root}{self.disk}/data")
        self.home = self.data / "postgresql"
        self.hanging = rig.directory / f"hanging-{node}"
        self.environment = {}
        self.process = None
        self.edit('"/var/lib/quorate"', f'"{self.disk}/data"')

    def edit(self, old, new):
        text = self.config.read_text()
        assert old in text
        self.config.write_text(text.replace(old, new))

    def configure(self, settings=(), **keys):
        """Set keys of [postgresql], and replace [postgresql.settings]."""
        text = re.sub(r"\n\[postgresql\.settings\]\n(.+\n)*", "", self.config.read_text())
        before, header, table = text.partition("[postgresql]\n")
        for key, value in ({"programs": str(self.rig.programs.directory)} | keys).items():
            table = f"{key} = {json.dumps(value)}\n" + re.sub(rf"(?m)^{key} = .*\n", "", table, count=1)
        lines = "".join(f"{name} = {json.dumps(value)}\n" for name, value in (SETTINGS | dict(settings)).items())
        self.config.write_text(f"{before}{header}{table}\n[postgresql.settings]\n{lines}")

    @property
    def is_running(self):
        return self.process is not None and self.process.poll() is None

    def start(self):
        if not self.is_running:
            self._fit_config_to_release()
            command = [*self.host.prefix, sys.executable, "-m", "quorate", "serve", "--config", self.config]
            with self.log.open("ab") as log:
                variables = os.environ | self.environment
                self.process = subprocess.Popen(
                    command, stdout=log, stderr=log, env=variables, preexec_fn=die_with_parent
                )

    def _fit_config_to_release(self):
        """Have three relays, unless the node runs the tree of an earlier release, which refuses keys that it lacks."""
        line = f"relay_count = {RELAY_COUNT}\n"
        text = self.config.read_text().replace(line, "")
        if self.environment.get("PYTHONPATH", "").endswith("/src"):
            self.config.write_text(text.replace("wanted = false\n", ""))
        else:
            self.config.write_text(text.replace("[postgresql]\n", f"[postgresql]\n{line}"))

    def processes(self, title=""):
        found = family(psutil.Process(self.process.pid)) if self.is_running else []
        return [process for process in found if re.search(title, title_of(process))]

    def server(self):
        """Return the processes of the member's PostgreSQL, with the postmaster first. A restore test runs another."""
        return family(self.processes(re.escape(f"bin/postgres -D {self.disk}/data/postgresql/data "))[0])

    def kill(self):
        if self.is_running:
            kill(self.processes())
            self.process.wait()

    def switch_off(self):
        """Its kernel gets no chance to close a connection."""
        self.host.unplug()
        self.kill()

    def stop(self):
        self.process.terminate()
        assert self.process.wait(WAIT_S) == 0

    def cut(self, *others):
        self.host.drop_frames_to(*(other.host for other in others))
        for other in others:
            other.host.drop_frames_to(self.host)

    def info(self):
        """Return what the node says about PostgreSQL; an empty answer if it does not answer."""
        with contextlib.suppress(QuorateError):
            if self.is_running:
                status = json.loads(self.rig.access(self).ask(b"STATUS", timeout=2.5))
                return msgspec.convert(status["postgresql"] or {}, PostgresqlInfo, str_keys=True)
        return PostgresqlInfo()

    def problems(self):
        return "\n".join(problem.text for problem in self.info().problems)

    def url(self, database="app"):
        return self.rig.url(database, self)

    def superuser(self, database="app"):
        """Connect to the server itself, past the port."""
        password = self.rig.superuser_password
        url = f"postgresql://postgres:{password}@{self.host.address}:7280/{database}?connect_timeout=20"
        return psycopg.connect(url, autocommit=True)

    def count_in_log(self, text):
        return self.log.read_text().count(text)


class Rig:
    def __init__(self, directory, programs, node_count, *, runs_postgresql=True, names=None):
        self.directory, self.programs, self.machines = directory, programs, {}
        self.names, self.name_of = names, name_of if names else host_of
        provisioning.write_cluster(
            directory, [self.name_of(node) for node in range(1, node_count + 1)], 6380, backups="none"
        )
        for node in range(1, node_count + 1):
            self.machines[node] = Machine(self, node)
        if runs_postgresql:
            self.add_postgresql()

    def add_postgresql(self):
        provisioning.add_postgresql(self.directory, 5432)
        for machine in self.machines.values():
            machine.configure()

    def new_machine(self, replaced=None):
        """Return a started node, and the commands that make it a member."""
        node = max(int(path.stem[5:]) for path in self.directory.glob("node-*.toml")) + 1
        _node, commands = provisioning.write_next_node(self.directory, self.name_of(node), replaced)
        config = self.directory / f"node-{node}.toml"
        config.write_text(re.sub(r"(?m)^data = .*", 'data = "/var/lib/quorate"', config.read_text()))
        machine = self.machines[node] = Machine(self, node)
        machine.start()
        return machine, commands

    def forget(self, machine):
        machine.kill()
        self.machines.pop(machine.node).host.close()
        print(f"--- node {machine.node}\n{machine.log.read_text()}")

    def access(self, *machines):
        at = ",".join(f"{machine.name}:6380" for machine in machines or self.running())
        password = (self.directory / "admin-password").read_text()
        return Access(at, {"user": "admin", "password": password, "authority": str(self.directory / "ca.pem")})

    def cli(self, command, status=0, timeout_s=WAIT_S):
        """Run a command as the operator does, after `. env`."""
        path = f"{Path(sys.executable).parent}:{self.programs.directory}:{os.environ['PATH']}"
        script = f". {self.directory}/env && {command}"
        done = subprocess.run(
            ["bash", "-c", script],
            env=os.environ | {"PATH": path},
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    @cached_property
    def superuser_password(self):
        return self.access().ask(b"POSTGRESQL", b"LOGIN").decode()

    def url(self, database="app", *machines):
        password = (self.directory / "postgresql-password").read_text()
        hosts = ",".join(f"{machine.name}:5432" for machine in machines or self.machines.values())
        options = f"sslmode=verify-full&sslrootcert={self.directory}/ca.pem&channel_binding=require&connect_timeout=8"
        return f"postgresql://app:{password}@{hosts}/{database}?{options}"

    def connect(self, database="app", **options):
        def attempt():
            with contextlib.suppress(psycopg.OperationalError):
                return psycopg.connect(self.url(database, *self.running()), autocommit=True, **options)

        return wait_until(attempt, "a connection")

    def running(self):
        return [machine for machine in self.machines.values() if machine.is_running]

    def others(self, *machines):
        return [machine for machine in self.machines.values() if machine not in machines]

    def start(self):
        for machine in self.machines.values():
            machine.start()

    def serving(self, after=0, among=None):
        """Wait for a primary of a later epoch, and return its machine and its answer."""

        def find():
            for machine in among or self.running():
                info = machine.info()
                if (
                    info.is_serving
                    and info.epoch > after
                    and (info.primary, info.activity) == (machine.node, "primary")
                ):
                    return machine, info
            return None

        return wait_until(find, f"a primary after epoch {after}")

    def make_primary(self, machine):
        if self.heal()[0] is not machine:
            self.cli(f"quorate postgresql switchover {machine.node}")
            self.serving(among=[machine])
            self.heal()

    def heal(self):
        """End all faults, wait until each node has a copy that replicates, and return the primary with its answer."""
        for machine in self.machines.values():
            machine.hanging.unlink(missing_ok=True)
            machine.host.mend()
            send(machine.processes(), signal.SIGCONT)
        self.start()

        def find_whole():
            primary, info = self.serving()
            count = min(len(self.machines), 5)
            is_whole = len(info.members) == len(info.lag_bytes) + 1 == count and {*info.members} <= {*self.machines}
            return (
                is_whole and all(other.info().epoch == info.epoch for other in self.others(primary)) and (primary, info)
            )

        return wait_until(find_whole, "all copies")

    def allow_hanging_disks(self):
        library = self.directory / "hanging_disk.so"
        source = Path(__file__).with_name("hanging_disk.c")
        subprocess.run([program("gcc", package="gcc"), "-shared", "-fPIC", "-o", library, source], check=True)
        for machine in self.machines.values():
            machine.environment = {"LD_PRELOAD": str(library), "HANGING_DISK": str(machine.hanging)}

    @contextlib.contextmanager
    def showing_logs(self, line_count=80):
        """Print the last lines that the nodes log during a block, which pytest shows after a failure."""
        files = [file for machine in self.machines.values() for file in (machine.log, machine.home / "postgresql.log")]
        offsets = {file: file.stat().st_size if file.exists() else 0 for file in files}
        try:
            yield
        finally:
            for machine in self.machines.values():
                for file in filter(Path.exists, (machine.log, machine.home / "postgresql.log")):
                    lines = file.read_bytes()[offsets.get(file, 0) :].decode(errors="replace").splitlines()
                    print(f"--- node {machine.node}: {file.name}", *lines[-line_count:], sep="\n")


@contextlib.contextmanager
def new_rig(node_count=3, programs=None, *, has_names=False, **options):
    """Yield a cluster that has not started. With names, `rig.names` is its name server."""
    programs = Programs(programs and Path(programs))
    directory = Path(tempfile.mkdtemp(prefix="quorate-supervisor-"))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        directory.chmod(0o755)
        stack.enter_context(own_network())
        names = stack.enter_context(own_names()) if has_names else None
        rig = Rig(directory, programs, node_count, names=names, **options)
        try:
            with rig.showing_logs():
                yield rig
        finally:
            for machine in rig.machines.values():
                machine.kill()
                machine.host.close()
