"""The tasks that outlive a restart of Celery's consumer. Their jobs return to the queue, and may come back here."""

from collections.abc import Container
from typing import Any

from celery.worker import state

from quorate.celery.bridge import reception_of


def find_survivors() -> Container[str]:
    """Return the keys of the messages whose tasks run now. Any thread may ask the result, which follows their ends."""
    requests = {}
    for request in tuple(state.active_requests):
        if (reception := reception_of(request.request_dict.get("properties"))) is not None:
            requests[reception.delivery.message.key] = request
    return _Survivors(requests)


class _Survivors:
    def __init__(self, requests: dict[str, Any]) -> None:
        self._requests = requests

    def __contains__(self, key: object) -> bool:
        """A task counts once more after its end, because the record of that end is still on its way."""
        if not isinstance(key, str) or key not in self._requests:
            return False
        if self._requests[key] not in state.active_requests:
            del self._requests[key]
        return True
