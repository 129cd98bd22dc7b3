"""The state of an application's connection of psycopg or psycopg2, on which we run statements of our own."""

import contextlib
import selectors
import time
from typing import Any, Final

_ACTIVE: Final = 1  # a transaction status of libpq
_FINISH_S: Final = 1.0


def is_busy(driver: Any) -> bool:
    """Return whether a connection is in the middle of a COPY or a stream. A statement would hang, or end that."""
    if driver.closed:
        return False
    if hasattr(driver, "pgconn"):  # psycopg 3 keeps its lock until the caller leaves the block or the loop
        return bool(driver.lock.locked())
    return bool(driver.info.transaction_status == _ACTIVE)


def finish_statement(driver: Any) -> None:
    """Read the rest of an answer after an exception, such as that of a soft time limit, has interrupted psycopg 3.

    Otherwise the connection would refuse each further statement of the application. If the answer does not arrive
    soon, the connection is closed, so that the exception is not delayed.
    """
    link = getattr(driver, "pgconn", None)
    if link is None or link.transaction_status != _ACTIVE or link.pipeline_status:
        return
    deadline = time.monotonic() + _FINISH_S
    with contextlib.suppress(driver.Error), selectors.DefaultSelector() as selector:
        selector.register(link.socket, selectors.EVENT_READ)
        while time.monotonic() < deadline:
            link.flush()
            link.consume_input()
            if link.is_busy():
                selector.select(0.01)
            elif link.get_result() is None:
                return
    driver.close()
