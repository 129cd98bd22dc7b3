"""The object that `quorate.open`, `join` and `connect` return."""

import asyncio
from typing import TYPE_CHECKING, Any

from quorate.client import Database
from quorate.kernel.errors import UsageError
from quorate.kernel.exports import deferred_methods

if TYPE_CHECKING:
    from quorate.services.methods import ServiceMethods
else:
    ServiceMethods = deferred_methods(
        "quorate.services.methods:ServiceMethods",
        Database,
        "actor barrier cached cells config every expose flags host_actors invalidate leader leadership objects "
        "once once_transaction queue queue_names rate_limit read_lock release serve service signal_with_start start "
        "start_in stream unschedule wide_rows workflow_counts workflow_page workflow_run workflow_runs "
        "workflow_versions workflow_worker write_lock pause_schedule resume_schedule",
    )


class AttributesOnly:
    """Shows the attributes of a client to a thread, and refuses its methods, whose calls would do nothing there."""

    def __init__(self, inner: "Client") -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        if callable(member := getattr(self._inner, name)):
            raise UsageError(f"a plain `def` cannot call {name}() of this client; declare it with `async def`")
        return member


class Client(ServiceMethods):
    """The keys and values of a cluster, and the services that are built on them."""

    def _blocking_view(self, loop: asyncio.AbstractEventLoop) -> Any:
        """Return what a function in a thread may use of this client. Those of `quorate.api` offer all methods."""
        return AttributesOnly(self)
