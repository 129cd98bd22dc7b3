"""The two kinds of requests for the data of applications. The fields of a subclass are its parameters."""

from typing import Final

import msgspec

from quorate.node.server.console.visitor import Visitor

PAGE_COUNT: Final = 50
WORKFLOW_QUEUES: Final = "workflow."
"""The prefix of the names of the queues that belong to workflows."""


class View(msgspec.Struct, forbid_unknown_fields=True):
    """A GET with its parameters in the query. It cannot write."""

    async def answer(self, visitor: Visitor) -> object:
        """Return what is sent as JSON."""
        raise NotImplementedError


class Action(msgspec.Struct, forbid_unknown_fields=True):
    """A POST with its parameters as JSON. They enter the trail, except for one with the name `value`."""

    async def answer(self, visitor: Visitor) -> str:
        """Return a sentence that says what has happened."""
        raise NotImplementedError
