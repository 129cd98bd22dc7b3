"""The faults of the soak, each with the bounds that the availability trial has for its kind.

An action has the form of those in that trial. It prepares the fault and yields, causes the fault and yields
again, and then starts what it has ended.

A leak shows only in an old process. So the cycle spares one node, one web process, one worker and one worker of Celery.
They still go through every election, failover, lost connection and rebuild of a peer. The finale spares no node.
"""

import os
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

import psutil

from benchmarks.shop_soak.machines import PATIENCE_S, erase, is_whole, status_of
from benchmarks.shop_soak.site import Site
from benchmarks.shop_soak.verdict import Incident
from quorate.kernel import SECOND
from quorate.lab.demo.terms import BUYERS
from tests.contract.availability.bounds import Bounds
from tests.contract.availability.events import EVENTS, LOSS, UNNOTICED
from tests.contract.supervisor.power import cut_power
from tests.contract.supervisor.rig import Machine, family, send

_SPARED_NODE: Final = 1
_SPARED_CELERY, _OTHER_CELERY = "celery-1", "celery-2"
# From the cut of all power. The nodes start at once, and must recover their logs and elect a leader and a primary.
_BLACKOUT_S: Final = 60

# The ids of the processes that are never killed, by their role.
Spared = Mapping[str, int]
_Steps = Iterator[None]


class Fault(NamedTuple):
    """A kind of fault."""

    action: Callable[[Site, Spared], _Steps]
    bounds: Bounds
    # It lasts at least this long, and until some orders have passed.
    wait_s: float = 0
    # Whether it ends processes of the primary's machine, which then must not be the spared one.
    hits_primary: bool = False


def choose_spared(site: Site) -> Spared:
    """Return the processes to spare. The buyers must be running."""
    pids = site.pids()
    spared = {"node": pids[f"node-{_SPARED_NODE}"], "worker of Celery": pids[_SPARED_CELERY]}
    for role, place in (("web process", "order"), ("worker", "receipt")):
        with site.held(place) as pid:
            spared[role] = pid
    return spared


def inject(name: str, site: Site, spared: Spared) -> Iterator[Incident]:
    """Cause a fault, and yield it when the cluster is whole again. A switchover that it needs is yielded before it."""
    rig, fault, recorder = site.rig, FAULTS[name], site.buyers.recorder
    if fault.hits_primary and rig.serving()[0].node == _SPARED_NODE:
        yield from inject("switchover", site, spared)
    epoch = rig.serving()[1].epoch
    steps, prepared_s = fault.action(site, spared), recorder.now_ns() / SECOND
    next(steps)
    began_s = recorder.now_ns() / SECOND
    next(steps)
    time.sleep(fault.wait_s)
    site.wait_for_orders()
    next(steps, None)
    for machine in rig.machines.values():
        machine.hanging.unlink(missing_ok=True)
        machine.host.mend()
    site.wait_until(partial(is_whole, rig), f"a whole cluster after {name}")
    election_count = rig.serving()[1].epoch - epoch
    assert election_count or not fault.bounds.election_count, f"{name} has not moved the primary"
    yield Incident(name, began_s, recorder.now_ns() / SECOND, election_count, began_s - prepared_s)


def _kill_client(role: str, place: str, site: Site, spared: Spared) -> _Steps:
    """Kill a web process or a worker before its transaction commits. Its parent replaces it."""
    while True:
        with site.held(place) as pid:
            if pid != spared[role]:
                yield
                os.kill(pid, signal.SIGKILL)
                break
    yield


def _kill_celery(site: Site, _spared: Spared, *, only_child: bool) -> _Steps:
    """Kill a worker of Celery before its task commits."""
    pids = site.pids()
    targets = {process.pid for process in family(psutil.Process(pids[_OTHER_CELERY]))}
    while True:
        with site.held("invoice") as pid:
            if pid in targets:
                yield
                if only_child:
                    os.kill(pid, signal.SIGKILL)
                else:
                    site.kill(_OTHER_CELERY)
                break
    yield
    site.start(_OTHER_CELERY)


def _leading_standby(site: Site) -> Machine:
    """Return a machine that has a standby and is not spared, after making it the leader of the cluster's own log."""
    rig = site.rig
    standbys = [machine for machine in rig.others(rig.serving()[0]) if machine.node != _SPARED_NODE]
    leaders = [machine for machine in standbys if status_of(machine).get("role") == "leader"]
    if leaders:
        return leaders[0]
    rig.cli(f"quorate cluster transfer-leader {standbys[0].node}")
    return standbys[0]


def _wait_for_successor(site: Site, leader: Machine) -> None:
    others = site.rig.others(leader)
    site.wait_until(lambda: any(status_of(other).get("role") == "leader" for other in others), "another leader")


def _cut_off_leader(site: Site, _spared: Spared) -> _Steps:
    leader = _leading_standby(site)
    yield
    leader.cut(*site.rig.others(leader))
    _wait_for_successor(site, leader)
    yield


def _pause_leader(site: Site, _spared: Spared) -> _Steps:
    leader = _leading_standby(site)
    yield
    send(processes := leader.processes(), signal.SIGSTOP)
    _wait_for_successor(site, leader)
    # Orders are not awaited before this: sessions that pass the port of a frozen node wait for it.
    send(processes, signal.SIGCONT)
    yield


def _pause_primary(site: Site, _spared: Spared) -> _Steps:
    primary, info = site.rig.serving()
    yield
    send(processes := primary.processes(), signal.SIGSTOP)
    site.rig.serving(info.epoch, site.rig.others(primary))
    send(processes, signal.SIGCONT)
    yield


def _switch_off(*machines: Machine) -> None:
    """Lose what is not synced. The kernel gets no chance to close a connection."""
    for machine in machines:
        machine.host.unplug()
    cut_power(*machines)
    for machine in machines:
        machine.process = None


def _switch_on(*machines: Machine) -> None:
    for machine in machines:
        machine.host.mend()
        machine.start()


def _cut_power_of_leader(site: Site, _spared: Spared, *, loses_disk: bool) -> _Steps:
    leader = _leading_standby(site)
    yield
    _switch_off(leader)
    if loses_disk:
        erase(leader)
    _wait_for_successor(site, leader)
    yield
    _switch_on(leader)


def _cut_power_of_primary(site: Site, _spared: Spared) -> _Steps:
    """A task of Celery has written its row by then, and has not committed."""
    primary, _info = site.rig.serving()
    with site.held("invoice"):
        yield
        _switch_off(primary)
    yield
    _switch_on(primary)


def _cut_all_power(site: Site, _spared: Spared) -> _Steps:
    machines = site.rig.running()
    with site.held("invoice"):
        yield
        _switch_off(*machines)
    _switch_on(*machines)
    yield


def _restart_unspared(site: Site, _spared: Spared) -> _Steps:
    nodes = " ".join(f"--node {node}" for node in site.rig.machines if node != _SPARED_NODE)
    yield
    site.rig.cli(f"quorate rollout restart {nodes}", timeout_s=PATIENCE_S)
    yield


def _bounds_of(event: str) -> Bounds:
    """Where each of the trial's five customers may lose its request in progress, each buyer may here."""
    bounds = EVENTS[event].bounds
    return bounds._replace(failed_request_count=len(BUYERS)) if bounds.failed_request_count else bounds


def _of_trial(event: str, *, hits_primary: bool = False) -> Fault:
    def action(site: Site, _spared: Spared) -> _Steps:
        yield from EVENTS[event].action(site.rig, None)

    return Fault(action, _bounds_of(event), EVENTS[event].wait_s, hits_primary)


_LOST_STANDBY: Final = _bounds_of("standby-stays-off")
_LOST_PRIMARY: Final = _bounds_of("primary-stays-off")

# A session may pass the port of a standby for a minute after the primary has moved, and would end with that standby.
# So the faults of standbys, in which no request may fail, come long after those of the primary.
CYCLE: Final = {
    "web-process-is-killed": Fault(
        partial(_kill_client, "web process", "order"), UNNOTICED._replace(failed_request_count=len(BUYERS))
    ),
    "worker-is-killed": Fault(partial(_kill_client, "worker", "receipt"), UNNOTICED),
    "celery-child-is-killed": Fault(partial(_kill_celery, only_child=True), UNNOTICED),
    "celery-worker-is-killed": Fault(partial(_kill_celery, only_child=False), UNNOTICED),
    "leader-is-cut-off": Fault(_cut_off_leader, _LOST_STANDBY),
    "leader-is-paused": Fault(_pause_leader, _LOST_STANDBY),
    "leader-loses-power": Fault(partial(_cut_power_of_leader, loses_disk=False), _LOST_STANDBY),
    "leader-loses-its-disk": Fault(partial(_cut_power_of_leader, loses_disk=True), _LOST_STANDBY),
    "standby-disks-slow": _of_trial("standby-disks-slow"),
    "link-is-interrupted": _of_trial("link-is-interrupted"),
    "switchover": _of_trial("switchover"),
    "rollout-of-two-nodes": Fault(_restart_unspared, _bounds_of("rollout"), hits_primary=True),
    "primary-is-cut-off": _of_trial("primary-is-cut-off"),
    "server-crashes": _of_trial("server-crashes"),
    "primary-is-paused": Fault(_pause_primary, _LOST_PRIMARY),
    "primary-loses-power": Fault(_cut_power_of_primary, _LOST_PRIMARY, hits_primary=True),
}
FINALE: Final = {
    "rollout": _of_trial("rollout"),
    "all-lose-power": Fault(
        _cut_all_power,
        LOSS._replace(failed_request_count=sys.maxsize).with_pause(read_s=_BLACKOUT_S, write_s=_BLACKOUT_S),
    ),
}
FAULTS: Final = CYCLE | FINALE
