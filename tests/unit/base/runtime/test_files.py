"""A node accepts fewer clients if the process may open few files."""

import resource

import pytest

from quorate.base.runtime import fitting_connection_count
from quorate.kernel.errors import ConfigError


def test_clients_leave_room_for_other_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: idle clients used up all files, and every node of a cluster failed at its next log file."""
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (1_024, 1_024))
    assert fitting_connection_count(10_000, other_count=600) == 424
    assert fitting_connection_count(100, other_count=600) == 100
    with pytest.raises(ConfigError, match="at least 2001"):
        fitting_connection_count(10, other_count=2_000)
