"""A module that imports this fixture tests the locks of strict sessions, in both dialects and without their errors."""

import pytest

from quorate.sql.concurrent.workspace import Workspace


@pytest.fixture(autouse=True)
def narrow_locks(monkeypatch):
    monkeypatch.setattr(Workspace, "has_wide_locks", False)
