"""Holds an upgrade in place in a stage, at the moment when a member has done its part and has not reported that."""

from tests.waiting import wait_until

# Python imports this in each process of a node.
HOOK = """
import pathlib, sys, time

if "quorate.postgresql.supervisor" in sys.orig_argv:
    from quorate.postgresql.supervisor.in_place import InPlaceParts

    folder, do = pathlib.Path(__file__).parent, InPlaceParts._do

    def do_and_wait(self, part, record, versions):
        gate = folder / record.stage.value
        if record.stage.value == "rehearsing" and (folder / "no-rehearsal").exists():
            return part
        part = do(self, part, record, versions)
        if gate.exists():
            (folder / f"{gate.name}-{self._instance.setup.node}").touch()
        while gate.exists() and self._is_wanted():
            time.sleep(0.02)
        return part

    InPlaceParts._do = do_and_wait
"""


class Gates:
    def __init__(self, rig):
        self.folder = rig.directory / "gates"
        self.folder.mkdir()
        (self.folder / "sitecustomize.py").write_text(HOOK)
        for machine in rig.machines.values():
            machine.environment = {"PYTHONPATH": str(self.folder)}

    def skip_rehearsals(self):
        (self.folder / "no-rehearsal").touch()

    def close(self, stage):
        for mark in self.folder.glob(f"{stage}-*"):
            mark.unlink()
        (self.folder / stage).touch()

    def wait_at(self, stage, *machines):
        marks = [self.folder / f"{stage}-{machine.node}" for machine in machines]
        wait_until(lambda: all(mark.exists() for mark in marks), f"the stage {stage}", timeout_s=240)

    def open(self, stage):
        (self.folder / stage).unlink()
