"""Real consumers of the table of `Load`: `pg_recvlogical`, and a server outside of the cluster that subscribes."""

import contextlib
import re
import subprocess

import psycopg

from quorate.lab.processes.children import die_with_parent
from quorate.postgresql.server import Server
from tests.contract.supervisor.load import TABLES
from tests.contract.supervisor.network import host_of
from tests.contract.supervisor.rig import WAIT_S

ROLE = """DROP PUBLICATION IF EXISTS numbers; CREATE PUBLICATION numbers FOR TABLE numbers;
DO $$ BEGIN CREATE ROLE consumer LOGIN REPLICATION PASSWORD 'secret'; EXCEPTION WHEN duplicate_object THEN END $$;
GRANT CONNECT ON DATABASE app TO consumer; GRANT SELECT ON numbers TO consumer"""
SUBSCRIBER_SETTINGS = f"listen_addresses = '{host_of(100)}'\nfsync = off\nwal_retrieve_retry_interval = 500ms\n"


def prepare(rig):
    """Return the URL of a role with REPLICATION, for all ports."""
    with rig.connect() as sql:
        sql.execute(TABLES)
    with rig.serving()[0].superuser() as sql:
        sql.execute(ROLE)
    return re.sub("//app:[^@]*@", "//consumer:secret@", rig.url())


class Receiver:
    """One run of `pg_recvlogical`, which connects again by itself."""

    def __init__(self, rig, url, slot, *options):
        self._file = rig.directory / f"{slot}.changes"
        command = [rig.programs.path("pg_recvlogical"), "--dbname", url, "--slot", slot]
        subprocess.run([*command, "--create-slot", *options], check=True, timeout=WAIT_S)
        following = ["--start", "--file", self._file, "--fsync-interval=1", "--status-interval=1"]
        self._file.write_text("")
        self._process = subprocess.Popen([*command, *following], preexec_fn=die_with_parent)

    def changes(self):
        return self._file.read_text()

    def rows(self):
        found = re.findall(r"numbers: INSERT: writer\[integer\]:(\d+) n\[integer\]:(\d+)\n", self.changes())
        return {(int(writer), int(number)) for writer, number in found}

    def close(self):
        self._process.kill()
        self._process.wait()


class Subscriber:
    """Its primary key would stop it at a repeated row."""

    def __init__(self, rig, url, slot, *options):
        folder = rig.directory / f"subscriber-{slot}"
        folder.mkdir()
        rig.programs.give(folder)
        rig.programs.create_throwaway(folder / "data", SUBSCRIBER_SETTINGS)
        (folder / "data/pg_hba.conf").write_text("host all all samenet trust\n")
        self._server = Server(rig.programs, folder / "data", folder / "log")
        self._server.start("-k", folder)
        self._server.wait_until_ready(WAIT_S)
        self._sql = psycopg.connect(host=host_of(100), user="postgres", autocommit=True)
        self._sql.execute(TABLES)
        options = ", ".join(["copy_data = false", *options])
        url += f"&sslcert={folder}/none"  # its user may not look into the home directory of this process
        self._sql.execute(f"CREATE SUBSCRIPTION {slot} CONNECTION '{url}' PUBLICATION numbers WITH ({options})")

    def rows(self):
        return set(self._sql.execute("TABLE numbers"))

    def close(self):
        self._sql.close()
        self._server.kill()
        print("--- the subscriber", *self._server.log.read_text().splitlines()[-20:], sep="\n")


@contextlib.contextmanager
def lasting_consumers(rig, url, name, *, is_past_port=False):
    """Yield one of each kind. Only a port gives a slot with default options its copies."""
    of_receiver, of_subscriber = (["--enable-failover"], ["failover = true"]) if is_past_port else ([], [])
    with (
        contextlib.closing(Receiver(rig, url, f"{name}_file", *of_receiver)) as receiver,
        contextlib.closing(Subscriber(rig, url, f"{name}_server", *of_subscriber)) as subscriber,
    ):
        yield receiver, subscriber
