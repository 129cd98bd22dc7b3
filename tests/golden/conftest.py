"""Golden transcripts: `pytest tests/golden --rewrite` writes what is; read the difference before you keep it."""

import pytest


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    return bool(request.config.getoption("--rewrite", default=False))
