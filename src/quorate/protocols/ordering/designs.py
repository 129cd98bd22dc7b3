"""The registry of ordered protocols. Server, simulator, explorer and comparisons find them here, by name."""

import pkgutil
from collections.abc import Sequence
from random import Random
from typing import Final, Self

import msgspec

from quorate.kernel import NodeId, Record
from quorate.kernel.errors import ConfigError
from quorate.protocols.ordering.replicator import Replicator
from quorate.protocols.ordering.settings import Options, Promises, Settings

DESIGNS: Final = {
    "raft": "quorate.protocols.raft:Raft",
    "multipaxos": "quorate.protocols.multipaxos:MultiPaxos",
    "primary-backup": "quorate.protocols.views:PrimaryBackup",
    "chain": "quorate.protocols.views:Chain",
    "craq": "quorate.protocols.views:CRAQ",
    "scp": "quorate.protocols.scp:SCP",
    "pbft": "quorate.protocols.pbft:PBFT",
    "honeybadger": "quorate.protocols.honeybadger:HoneyBadger",
}
"""Name → its `Replicator`, which is imported when it is first used."""


class Design(msgspec.Struct, frozen=True):
    """A protocol with the options that were given for it. Unknown names and options raise ConfigError."""

    name: str = "raft"
    options: Options = {}

    def __post_init__(self) -> None:
        if self.name not in DESIGNS:
            raise ConfigError(f"design {self.name!r} is not known; known are {', '.join(DESIGNS)}")
        known = self.machine.OPTIONS
        for key, value in self.options.items():
            if key not in known:
                raise ConfigError(f"{self.name} has no option {key!r}; it has {', '.join(known) or 'no options'}")
            if type(value) is not type(known[key]):
                kind = "a whole number" if isinstance(known[key], int) else "a text"
                raise ConfigError(f"{key} of {self.name} must be {kind}, got {value!r}")

    @classmethod
    def parse(cls, text: str) -> Self:
        """Return the design for a text such as `multipaxos:write=2,elect=4`."""
        name, _, rest = text.partition(":")
        pairs = [part.partition("=") for part in rest.split(",") if part]
        return cls(name, {key: int(value) if value.isdecimal() else value for key, _, value in pairs})

    def __str__(self) -> str:
        """Return the text that `parse` accepts, without options that have their default."""
        given = [f"{key}={value}" for key, value in sorted(self.options.items()) if value != self.machine.OPTIONS[key]]
        return f"{self.name}:{','.join(given)}" if given else self.name

    @property
    def machine(self) -> type[Replicator]:
        """The class of its machines."""
        kind: type[Replicator] = pkgutil.resolve_name(DESIGNS[self.name])
        return kind

    def promises(self, nodes: Sequence[int]) -> Promises:
        """Return what it claims on these nodes; raise ConfigError with the reason if it cannot run on them."""
        return self.machine.promises(tuple(map(NodeId, nodes)), {**self.machine.OPTIONS, **self.options})

    def make(self, settings: Settings, records: Sequence[Record], rng: Random) -> Replicator:
        """Return the machine of one node, restored from its records."""
        options = {**self.machine.OPTIONS, **self.options}
        return self.machine.create(msgspec.structs.replace(settings, options=options), records, rng)
