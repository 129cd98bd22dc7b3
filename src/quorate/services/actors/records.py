"""The state of actors, their records, and the messages between callers and hosts."""

import copy
import typing
from collections.abc import Sequence
from contextvars import ContextVar
from typing import Any, ClassVar, Final

import msgspec

from quorate.base.common.instances import check_label
from quorate.base.payloads import UnknownFields
from quorate.client import Database
from quorate.kernel.annotations import public_hints_of
from quorate.kernel.errors import DefiniteError, UsageError
from quorate.services.rpc import Interface
from quorate.services.running import waiting_loop
from quorate.services.values import Span, check_name, check_type, decode, encode_state, to_seconds

# The actors that wait for the current call, outermost first.
callers: Final[ContextVar[Sequence[str]]] = ContextVar("quorate_actors", default=())


class CallCycle(DefiniteError):
    """An actor was called on behalf of its own current call, for which it would wait forever."""

    code = "CALLCYCLE"


class ActorBase:
    """What hosts and callers need of an `Actor`."""

    def __init__(self, db: Database, actor_id: str) -> None:
        self.db = db
        self.id = actor_id
        self._new_reminders: dict[str, float | None] = {}
        self._unknown_fields: dict[str, UnknownFields] = {}

    @property
    def db(self) -> Any:
        """The database of its host, for example to call other actors. A plain `def` gets that of `quorate.sync`."""
        db = vars(self)["db"]
        return db if (loop := waiting_loop()) is None else db._blocking_view(loop)

    @db.setter
    def db(self, db: Any) -> None:
        vars(self)["db"] = db

    def remind(self, name: str, after: Span | None) -> None:
        """Have `on_reminder` called later, if this call succeeds. A name has one reminder; None cancels it."""
        if type(self).on_reminder is ActorBase.on_reminder:
            raise UsageError(f"{type(self).__name__} needs a method on_reminder(self, name) to use reminders")
        self._new_reminders[check_name(name, "name")] = None if after is None else to_seconds(after, "after")

    def on_reminder(self, name: str) -> Any:
        """Handle a reminder. Override it with `async def` or `def`."""


class Request(msgspec.Struct):
    """One attempt of a call."""

    actor_id: str
    # The same in all attempts.
    call_id: str
    method: str
    arguments: msgspec.Raw
    callers: list[str]
    # A version of the actor from before the first attempt that could run. With -1 the host only returns the version.
    since: int = -1
    # Whether an earlier attempt may have run, or may still run.
    is_in_doubt: bool = False


class Reply(msgspec.Struct):
    """The result as JSON, or the code and message of an error."""

    body: str
    error_code: str = ""
    version: int = -1


class Record(msgspec.Struct):
    """What the cluster stores about an actor."""

    state: dict[str, msgspec.Raw] = {}
    # The number of calls that have written the record.
    version: int = 0
    # The latest of these calls: id → result, or None if it was long or an error.
    receipts: dict[str, str | None] = {}
    # Name → id of the call that will deliver it.
    reminders: dict[str, str] = {}


class ActorClass:
    """The methods and the state of a subclass of `Actor`."""

    def __init__(self, kind: type[ActorBase]) -> None:
        if not isinstance(kind, type) or not issubclass(kind, ActorBase) or kind.__init__ is not ActorBase.__init__:
            raise UsageError(f"a subclass of Actor without its own __init__ is needed, got {kind!r}")
        self.kind = kind
        # The name of its service and of its queue, and the tag of its keys.
        self.name = check_label("actor-" + kind.__name__.lower().replace("_", "-"), "the name of an actor class")
        self.interface = Interface(kind, base=ActorBase)
        self._fields = {
            name: hint
            for name, hint in public_hints_of(kind).items()
            if ClassVar not in (hint, typing.get_origin(hint))
        }
        for name, hint in self._fields.items():
            check_type(hint, f"{kind.__name__}.{name}")
            if name in {"db", "id"} or not hasattr(kind, name):
                raise UsageError(f"{kind.__name__}.{name} must have a default value, and a name other than db and id")
        self.defaults = {
            name: msgspec.Raw(encode_state(getattr(kind, name), name, hint)) for name, hint in self._fields.items()
        }

    def restore(self, db: Database, actor_id: str, record: Record) -> ActorBase:
        """Return an actor with a stored state. Raise BadPayload if the state does not fit the class."""
        actor = self.kind(db, actor_id)
        for name, hint in self._fields.items():
            if name in record.state:
                stored = bytes(record.state[name])
                setattr(actor, name, value := decode(stored, hint, f"{name} of the actor {actor_id!r}"))
                actor._unknown_fields[name] = UnknownFields(
                    value, written=encode_state(value, name, hint), stored=stored
                )
            else:
                setattr(actor, name, copy.deepcopy(getattr(actor, name)))
        return actor

    def state_of(self, actor: ActorBase) -> dict[str, msgspec.Raw]:
        """Return the state to store. Raise an error if the next activation would not get it back."""
        for name in vars(actor):
            if not name.startswith("_") and name not in {"db", "id", *self._fields}:
                raise UsageError(f"{name} would not be stored; annotate it in the class, or name it _{name}")
        state = {}
        for name, hint in self._fields.items():
            value = getattr(actor, name)
            restored = decode(data := encode_state(value, name, hint), hint, name)
            if restored != value and repr(restored) != repr(value):
                raise UsageError(f"{name} would be restored with other types; annotate it fully, like dict[int, str]")
            if unknown := actor._unknown_fields.get(name):
                written, data = data, unknown.add_to(value, data)
                actor._unknown_fields[name] = UnknownFields(value, written=written, stored=data)
            state[name] = msgspec.Raw(data)
        return state
