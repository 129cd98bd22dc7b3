"""Seven recipes with one interface: kazoo's on ZooKeeper, and the calls to which the manual maps them.

As a program, it takes part in all of them until it is killed.
"""

import contextlib
import sys

from kazoo.client import KazooClient

import quorate.sync
from quorate.kernel.errors import Conflict


class OnZooKeeper:
    def __init__(self, address, lease_s):
        self.zk = KazooClient(address, timeout=lease_s)
        self.zk.start(60)

    def close(self):
        self.zk.stop()
        self.zk.close()

    def lock(self, mode, name):
        return {"plain": self.zk.Lock, "read": self.zk.ReadLock, "write": self.zk.WriteLock}[mode](f"/{name}")

    def is_free(self, mode, name):
        lock = self.lock(mode, name)
        return lock.acquire(blocking=False) and lock.release()

    def lead(self, candidate, work):
        self.zk.Election("/election", candidate).run(work)

    def leader(self):
        return next(iter(self.zk.Election("/election").contenders()), None)

    @contextlib.contextmanager
    def member(self, name):
        party = self.zk.Party("/party", name)
        party.join()
        yield
        party.leave()

    def members(self):
        return sorted(self.zk.Party("/party"))

    @contextlib.contextmanager
    def double_barrier(self, name, count):
        barrier = self.zk.DoubleBarrier(f"/{name}", count, identifier="member")
        barrier.enter()
        yield
        barrier.leave()

    def close_gate(self):
        self.zk.Barrier("/gate").create()

    def open_gate(self):
        self.zk.Barrier("/gate").remove()

    def pass_gate(self):
        self.zk.Barrier("/gate").wait()

    def add(self, amount):
        counter = self.zk.Counter("/counter")
        counter += amount
        return counter.post_value

    def put(self, value):
        self.zk.set("/setting", value)

    @contextlib.contextmanager
    def ephemeral(self, value):
        self.zk.create("/setting", value, ephemeral=True)
        yield

    def follow(self, report):
        self.zk.DataWatch("/setting", lambda value, _stat: report(value))


class OnQuorate:
    def __init__(self, address, lease_s):
        self.db = quorate.sync.connect(f"quorate://{address}")
        self.lease_s = lease_s

    def close(self):
        self.db.close()

    def lock(self, mode, name, **options):
        make = {"plain": self.db.lock, "read": self.db.read_lock, "write": self.db.write_lock}[mode]
        return make(name, lease=self.lease_s, **options)

    def is_free(self, mode, name):
        with contextlib.suppress(Conflict), self.lock(mode, name, wait=False):
            return True
        return False

    def lead(self, candidate, work):
        with self.db.leadership("election", candidate, lease=self.lease_s):
            work()

    def leader(self):
        return self.db.leader("election")

    @contextlib.contextmanager
    def _bound_key(self, key, value):
        with self.db.lock(key, lease=self.lease_s) as held:
            with self.db.transaction(while_held=held) as tx:
                tx.put(key, value)
                tx.execute("QUORATE.ATEND", key, held.fencing_token, "DEL", key)
            yield

    def member(self, name):
        return self._bound_key(f"party:{name}", name)

    def members(self):
        return [item.value for item in self.db.scan("party:", str)]

    def double_barrier(self, name, count):
        return self.db.barrier(name, count, lease=self.lease_s)

    def close_gate(self):
        self.db.put("gate", "closed")

    def open_gate(self):
        self.db.delete("gate")

    def pass_gate(self):
        with self.db.watch("gate") as changes:
            while self.db.get("gate"):
                next(changes)

    def add(self, amount):
        return self.db.increment("counter", amount)

    def put(self, value):
        self.db.put("setting", value)

    def ephemeral(self, value):
        return self._bound_key("setting", value)

    def follow(self, report):
        for item in self.db.follow("setting"):
            report(item.value)
            if item.value is None:
                return


CLIENTS = {"zookeeper": OnZooKeeper, "quorate": OnQuorate}


def take_part(client):
    def stay():
        print("ready", flush=True)
        with client.double_barrier("barrier", 3):
            sys.stdin.read()

    client.add(5)
    client.close_gate()
    with (
        client.lock("plain", "lock"),
        client.lock("read", "read"),
        client.lock("write", "written"),
        client.member("victim"),
        client.ephemeral(b"first"),
    ):
        client.lead("victim", stay)


if __name__ == "__main__":
    take_part(CLIENTS[sys.argv[1]](sys.argv[2], lease_s=5))
