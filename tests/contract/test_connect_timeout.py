"""`connect_timeout` ends the wait for a node that does not answer."""

import socket

import pytest
import sqlalchemy as sa

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_silent_node_is_given_up():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        engine = sa.create_engine(f"postgresql+quorate://127.0.0.1:{silent.getsockname()[1]}/app?connect_timeout=1")
        with pytest.raises(sa.exc.OperationalError, match=r"connection timeout expired.* 2 s"):
            engine.connect()


def test_the_limit_must_be_a_number():
    with pytest.raises(sa.exc.ArgumentError, match="connect_timeout must be a number"):
        sa.create_engine("postgresql+quorate:///app?directory=:memory:&connect_timeout=soon").connect()
