"""Plays the rounds of a plan on one cluster of three real nodes, each round under `checked_load`."""

import contextlib
import signal
import threading
import time
import traceback

import psycopg

from tests.contract.supervisor.campaign.incidents import ACTIONS
from tests.contract.supervisor.campaign.judge import Judge
from tests.contract.supervisor.campaign.plans import KINDS, PRIMARY, RETURN, ROLES
from tests.contract.supervisor.load import checked_load
from tests.contract.supervisor.rig import new_rig, send


class Scene:
    """The state of one round."""

    def __init__(self, rig, judge, load, servers, *, may_lose_commits):
        self.rig, self.judge, self.load = rig, judge, load
        self.may_lose_commits = may_lose_commits
        # These end when all nodes have returned, after the last check if it has passed, and in any case.
        self.during_round, self.afterwards, self.servers = contextlib.ExitStack(), contextlib.ExitStack(), servers
        primary, _info = rig.serving()
        self._cast = dict(zip(ROLES, [primary, *rig.others(primary)], strict=True))
        self._away, self._cut_off, self._harmed = set(), set(), set()

    def cut_off(self, machine):
        self._cut_off.add(machine)
        self._set_cuts()

    def _set_cuts(self):
        for machine in self._cut_off:
            machine.cut(*self.rig.others(machine))

    def execute(self, statements):
        """Run them as the superuser of the present primary."""
        with self.rig.serving(among=self._present())[0].superuser() as sql:
            sql.execute(statements)

    def repeat(self, action):
        """Run an action in the background, until all nodes have returned or its session ends."""
        is_over = threading.Event()

        def run():
            with contextlib.suppress(psycopg.Error):
                while not is_over.wait(0.02):
                    action()

        (thread := threading.Thread(target=run, daemon=True)).start()
        self.during_round.callback(thread.join, 5)
        self.during_round.callback(is_over.set)

    def _present(self):
        return self.rig.others(*self._away)

    def follow_primary(self):
        """A busy machine may have caused a failover that no step has asked for."""
        primary, _info = self.rig.serving(among=self._present())
        [role] = [role for role, machine in self._cast.items() if machine is primary]
        self._cast[role], self._cast[PRIMARY] = self._cast[PRIMARY], primary

    def victims(self, step):
        return [self._cast[role] for role in step.roles]

    def take(self, step):
        victims = self.victims(step)
        if step.kind == RETURN:
            self._bring_back(*victims)
        else:
            ACTIONS[step.kind](self, *victims)
            self._harmed.update(victims)
            if KINDS[step.kind].takes_away:
                self._away.update(victims)
        if step.pause_s is not None:
            time.sleep(step.pause_s)
            return
        # After a second victim, the copy of the first may be in a rewind or a clone, and the cluster waits rightly.
        must_serve = len(self._harmed) == 1
        self.judge.check_meanwhile(self._present(), must_serve=must_serve)
        if must_serve:
            self.load.more()

    def _bring_back(self, machine):
        self._away.remove(machine)
        if machine in self._cut_off:
            self._cut_off.remove(machine)
            for other in self.rig.machines.values():
                other.host.mend()
            self._set_cuts()
        send(machine.processes(), signal.SIGCONT)
        machine.start()


def play(rig, judge, planned, say):
    with contextlib.ExitStack() as servers:
        with checked_load(rig, is_heavy=False) as load:
            scene = Scene(rig, judge, load, servers, may_lose_commits=planned.may_lose_commits)
            with scene.during_round:
                for step in planned.steps:
                    if step is planned.incident:
                        scene.follow_primary()
                    say(f"  {step.describe()} (nodes {[machine.node for machine in scene.victims(step)]})")
                    scene.take(step)
            judge.check_whole()
        scene.afterwards.close()


def run(plan, programs=None, say=print):
    """Return an empty text, or the first failure with its seed, its steps and the command that replays them."""
    said = []

    def note(line):
        said.append(line)
        say(line)

    with new_rig(3, programs) as rig:
        rig.heal()
        assert rig.superuser_password, "it is read while all nodes answer"
        judge = Judge(rig)
        for number, planned in enumerate(plan.rounds, 1):
            note(f"seed {plan.seed}, round {number}")
            try:
                play(rig, judge, planned, note)
            except AssertionError as error:
                finding = str(error) or traceback.format_exc()
            except Exception:  # a step has met a cluster in which it cannot be taken
                finding = traceback.format_exc()
            else:
                continue
            return "\n".join([*said, f"FAILED: {finding}", f"replay: {plan.command(number)}"])
    return ""
