"""`quorate postgresql settings` refuses, before its first step, a change that drops a slot."""

from types import SimpleNamespace

import pytest

from quorate.base.common.backend import SlotInfo
from quorate.cli import postgresql_settings
from quorate.kernel.errors import Refused

SLOTS = [
    SlotInfo(name="orders", database="shop"),
    SlotInfo(name="physical"),
    SlotInfo(name="lost", database="shop", exists=False),
]
LOGICAL = {"wal_level": "logical"}


class FirstStep(Exception):
    pass


class Rollout(postgresql_settings._SettingsRollout):
    def _next_of(self, left):
        raise FirstStep


@pytest.mark.parametrize(
    ("former", "wanted", "warnings"),
    [
        (LOGICAL, LOGICAL | {"synchronized_standby_slots": "a"}, ["stops all change streams"]),
        (LOGICAL, LOGICAL | {"synchronized_standby_slots": "", "work_mem": "8MB"}, []),
        ({}, {"work_mem": "8MB"}, []),
    ],
)
def test_a_change_that_harms_streams_gets_a_warning(monkeypatch, capsys, former, wanted, warnings):
    info = SimpleNamespace(members=(1, 2, 3), slots=SLOTS)
    monkeypatch.setattr(postgresql_settings, "current_info", lambda _access: info)

    with pytest.raises(FirstStep):
        Rollout(None, 1).change(former, wanted)

    for line, words in zip(capsys.readouterr().err.splitlines(), warnings, strict=True):
        assert words in line


@pytest.mark.parametrize("wanted", [{}, {"wal_level": "replica"}])
def test_a_change_that_drops_slots_needs_consent(monkeypatch, wanted):
    info = SimpleNamespace(members=(1, 2, 3), slots=SLOTS)
    monkeypatch.setattr(postgresql_settings, "current_info", lambda _access: info)

    with pytest.raises(Refused, match=r"drop the slots orders\. .*--allow-slot-loss"):
        Rollout(None, 1).change(LOGICAL, wanted)
    with pytest.raises(FirstStep):
        Rollout(None, 1, may_lose_slots=True).change(LOGICAL, wanted)


@pytest.mark.parametrize(("of_file", "verdict"), [((), "all nodes have"), (("work_mem",), "keep their own work_mem")])
def test_not_all_nodes_have_a_setting_that_the_file_of_one_overrules(monkeypatch, capsys, of_file, verdict):
    info = SimpleNamespace(members=(1,), primary=1, missing_standbys=[], slots=[])
    tuned = SimpleNamespace(values={"work_mem": "4MB"}, of_file=of_file, of_primary=())
    monkeypatch.setattr(postgresql_settings, "current_info", lambda _access: info)
    monkeypatch.setattr(postgresql_settings, "wait_for_standbys", lambda *_args, **_options: info)
    monkeypatch.setattr(postgresql_settings, "_ask", lambda _access: SimpleNamespace(of_nodes={}))
    rollout = postgresql_settings._SettingsRollout(SimpleNamespace(ask=lambda *_words: None), 1)
    monkeypatch.setattr(rollout, "_give", lambda _node, _wanted: tuned)

    rollout.change({}, {"work_mem": "8MB"})

    assert verdict in capsys.readouterr().out.splitlines()[-1]
