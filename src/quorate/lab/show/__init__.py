"""`quorate show`: deterministic demonstrations of one mechanism each, step by step.

A demonstration is a function that yields text. Its parameters are optional words of the command line.
"""

import inspect
import pkgutil
from typing import Final

from quorate.kernel.errors import UsageError

DEMONSTRATIONS: Final = {
    "paxos": ("paxos:paxos", "two proposers, a crash, and one chosen value"),
    "failover": ("failover:failover", "what each mode of primary-backup loses with its primary"),
    "dirty-read": ("locking:dirty_read", "read uncommitted returns a write that is later undone"),
    "2pl": ("locking:two_phase_locking", "two-phase locking: growing, lock point, shrinking"),
    "deadlock": ("locking:deadlock", "a cycle in the wait-for graph, and its victim"),
    "2pc": ("commit:two_phase", "two-phase commit blocks while its coordinator is down"),
    "2pc-replicated": ("commit:replicated", "with a replicated decision, the participants finish alone"),
    "3pc": ("commit:three_phase", "three-phase commit: a backup coordinator takes over"),
    "3pc-split": ("commit:three_phase_split", "a partition makes three-phase commit both commit and abort"),
    "conflicts": ("multi_leader:conflicts", "concurrent writes of two leaders, predicted and counted"),
    "coin-attack": ("agreement:coin_attack", "two known bugs in the agreement of HoneyBadgerBFT"),
}
"""Name → its function in this package, which is imported when it runs, and a description."""


def demonstrate(name: str, *arguments: str) -> str:
    """Run a demonstration and return its text; raise UsageError for an unknown name or wrong arguments."""
    if name not in DEMONSTRATIONS:
        raise UsageError(f"the demonstration must be one of {', '.join(DEMONSTRATIONS)}, got {name!r}")
    run = pkgutil.resolve_name(f"{__name__}.{DEMONSTRATIONS[name][0]}")
    words = [f"[{parameter.upper()}]" for parameter in inspect.signature(run).parameters]
    if len(arguments) > len(words):
        raise UsageError(f"{name} takes {' '.join(words) or 'no arguments'}, got {list(arguments)}")
    return "\n".join(run(*arguments))


__all__ = ["DEMONSTRATIONS", "demonstrate"]
