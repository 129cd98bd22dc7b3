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
