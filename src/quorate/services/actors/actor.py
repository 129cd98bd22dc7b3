"""The base class of actors."""

from typing import TYPE_CHECKING

from quorate.services.actors.records import ActorBase, CallCycle
from quorate.services.client import Client

__all__ = ["Actor", "CallCycle"]


class Actor(ActorBase):
    """Annotated attributes of a subclass are its stored state, and its public methods are its calls.

    Attributes:
        id: The name of this actor.
    """

    if TYPE_CHECKING:  # at run time, the annotation would make it stored state
        db: Client
