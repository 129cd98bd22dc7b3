"""`scripts = false`: refuses scripts before they enter the log. The node still applies those that others accepted."""

from functools import partial
from typing import Final

from quorate.node.server.part import Lanes, Send
from quorate.node.server.routing.sequencer import Sequencers
from quorate.node.store import Caller, Command, ReplyError, transaction_parts

NO_SCRIPTS: Final = ReplyError(
    "NOPERM", "scripts are disabled and nothing was done; see `scripts` in the configuration"
)


def without_scripts(lanes: Lanes) -> Lanes:
    """Return lanes that refuse scripts, and transactions that contain one."""
    return Lanes(*(partial(_route, send, Sequencers()) for send in lanes))


def has_scripts(command: Command) -> bool:
    """Return whether a command is a script, or a transaction with one."""
    parts = transaction_parts(command) if command.args[0] == b"QUORATE.EXEC" else [command]
    return any(part.args[0].startswith((b"EVAL", b"SCRIPT")) for part in parts)


def _route(send: Send, sequencers: Sequencers, command: Command, caller: Caller) -> None:
    slot = sequencers.slot(command, caller)
    if has_scripts(command):
        slot.complete(NO_SCRIPTS)
        slot.flush()
    else:
        send(command, slot)
