"""A pytest plugin with the fixture `patched_once`. It needs only the simulator, so it also loads on other Pythons."""

import contextlib
from collections.abc import Generator

import pytest

from quorate.sim import patched

_patches = contextlib.ExitStack()


@pytest.fixture
def patched_once() -> None:
    """Keep the simulator's patches until a test comes that does not use this. To install them visits every object."""
    _patches.enter_context(patched())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> Generator[None, object, object]:
    try:
        return (yield)
    finally:
        if "patched_once" not in getattr(nextitem, "fixturenames", ()):
            _patches.close()
