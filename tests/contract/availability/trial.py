"""The journey's shop on three machines with names, TLS, backups, 2 ms and limited bandwidth between them."""

import contextlib
import json
import time
from datetime import UTC, datetime

import psycopg

from quorate.node.process import provisioning
from tests.contract.availability.bounds import sight_of
from tests.contract.availability.events import MEGABIT_COUNT, READ_PORT, tidy
from tests.contract.drill.postgresql_rig import PATIENCE_S
from tests.contract.journey.deployment import DECLINED, PLACED, Shop, start_cluster, wait_for_tested_backup
from tests.contract.supervisor.rig import new_rig, wait_until

# Each of the two machines of a round trip adds this.
LINK_DELAY_MS = 1
RATE_S = 8
NOTICED_S = 0.8
CAUGHT_UP_S = 1.2


class Site:
    def __init__(self, rig, shop):
        self.rig, self.shop = rig, shop

    def watch(self, event):
        """Cause an event, and return what the site has seen until the cluster was whole again."""
        wait_until(self._has_quick_disks, "the end of the last event's sign of a slow disk", PATIENCE_S)
        wait_until(self._keeps_up, "a worker without a backlog", PATIENCE_S)
        with contextlib.closing(event.action(self.rig, self.shop)) as steps:
            try:
                next(steps)
                self.shop.wait_for_invoices()
                epoch = self.rig.serving()[1].epoch
                before = _span("before the event")
                next(steps)
                time.sleep(event.wait_s)
                during = _span("while the fault lasts")
                closed_port_count = sum(map(_is_closed, self.rig.running()))
                next(steps, None)
            finally:
                steps.close()
                _primary, info = self.rig.heal()
        self._check_books()
        counts = {"election_count": info.epoch - epoch, "closed_port_count": closed_port_count}
        calls = self.shop.calls(before[0])
        _print_noticed(calls)
        tidy(self.rig)
        return sight_of(calls, before=before, during=during, **counts)

    def _has_quick_disks(self):
        """That sign outlasts its cause, and meanwhile a switchover to its node is refused."""
        answers = (json.loads(self.rig.access(machine).ask(b"STATUS")) for machine in self.rig.running())
        return not any(answer["counters"]["disk_is_slow"] for answer in answers)

    def _keeps_up(self):
        """Tasks that have piled up during the last event would raise the rate before the next."""
        began = time.monotonic()
        self.shop.wait_for_invoices()
        return time.monotonic() - began < CAUGHT_UP_S

    def _check_books(self):
        shop = self.shop
        shop.wait_for_invoices()
        placed, declined, invoices = shop.answered(PLACED), shop.answered(DECLINED), shop.invoices()
        orders = shop.orders()
        assert placed - orders == set(), "acknowledged orders are lost"
        assert declined & orders == set(), "declined orders exist"
        assert invoices.keys() - orders == set(), "invoices have no order"
        assert set(invoices.values()) == {1}, "an order has two invoices"


def _is_closed(machine):
    """A node whose disk hangs has stopped working itself."""
    if machine.hanging.exists() and not machine.hanging.stat().st_size:
        return False
    try:
        with psycopg.connect(machine.url()) as sql:
            sql.execute("SELECT 1")
    except psycopg.OperationalError as error:
        print(f"node {machine.node}: {error}")
        return True
    return False


def _span(name):
    began = time.monotonic()
    time.sleep(RATE_S)
    print(f"the rates {name} are those from {_time_of_day(began)} to {_time_of_day(time.monotonic())}")
    return began, time.monotonic()


def _print_noticed(calls):
    """Print the calls that a customer would notice, with times that can be compared with the logs of the nodes."""
    for call in sorted(calls, key=lambda call: call.began):
        if call.has_failed or call.ended - call.began > NOTICED_S:
            outcome = "failed" if call.has_failed else "succeeded"
            print(f"{_time_of_day(call.began)} {call.kind} {outcome} after {call.ended - call.began:.1f} s")


def _time_of_day(moment):
    return f"{datetime.fromtimestamp(time.time() - time.monotonic() + moment, UTC):%T.%f}"[:-3]


@contextlib.contextmanager
def running_site(programs=None, settings=()):
    with new_rig(3, programs, has_names=True) as rig:
        rig.allow_hanging_disks()
        provisioning.set_read_port(rig.directory, READ_PORT)
        for machine in rig.machines.values():
            machine.configure(settings)
            machine.host.delay(LINK_DELAY_MS, rig.directory)
            machine.host.limit_rate(MEGABIT_COUNT)
        start_cluster(rig)
        rig.connect().close()
        shop = Shop(rig)
        shop.cure_the_race()
        shop.stock_up()
        wait_for_tested_backup(rig)  # before the load, to which that test would give way
        with shop.worker(), shop.customers(has_visitors=True):
            shop.wait_for_orders()
            yield Site(rig, shop)
