"""The error tree. Each class states whether the operation may have happened.

    QuorateError
    ├── UsageError                nothing was attempted: the call itself is wrong
    │   └── ConfigError           a configuration that cannot be used
    ├── OperationError
    │   ├── DefiniteError         did not happen and will not
    │   │   ├── Overloaded  NotLeader  Unreachable  Conflict  WrongType  TooLarge  DiskFull  Refused
    │   │       Stale  SiblingsFound  Fenced  HistoryCollected  QueueFull  BadPayload  LockCycle
    │   └── IndefiniteError       may have happened, or may still happen
    │       └── TimedOut  ConnectionLost  Stopped  LeaseLost
    └── StorageError              a node's own files are unusable; the node stops
        └── Corrupt  ForeignData  SyncFailed  DiskError

`code` identifies the error on the wire (first word of a Redis error reply); `from_code` converts it back.
"""


class QuorateError(Exception):
    """The base of all errors raised on purpose."""

    code: str = "ERR"
    # Exit status of a command that fails with this error; commands that define other statuses override it.
    exit_status = 1


class UsageError(QuorateError):
    """Nothing was attempted: the call itself is wrong."""

    code = "USAGE"
    exit_status = 2


class ConfigError(UsageError):
    """A configuration cannot be used; the message names the key."""

    code = "CONFIG"


class OperationError(QuorateError):
    """An operation on the cluster did not succeed; the subclass states whether it may have happened."""


class DefiniteError(OperationError):
    """The operation did not happen and will not."""

    code = "FAILED"


class IndefiniteError(OperationError):
    """The operation may have happened, or may still happen."""

    code = "UNKNOWN"
    exit_status = 2


class Overloaded(DefiniteError):
    """A limit was reached before the request was accepted."""

    code = "OVERLOADED"


class NotLeader(DefiniteError):
    """This node is not the leader; send the request to the leader."""

    code = "NOTLEADER"


class Unreachable(DefiniteError):
    """No node could be reached, so nothing was sent."""

    code = "UNREACHABLE"


class Conflict(DefiniteError):
    """The value is not the one that the caller expected."""

    code = "CONFLICT"


class WrongType(DefiniteError):
    """The key holds a value of another type."""

    code = "WRONGTYPE"


class TooLarge(DefiniteError):
    """A key, value or request is above its limit."""

    code = "TOOLARGE"


class DiskFull(DefiniteError):
    """The disk is full, so the write was rejected; reads still work."""

    code = "DISKFULL"


class Stale(DefiniteError):
    """No reachable replica is recent enough for this session; try another node, or retry later."""

    code = "STALE"


class HistoryCollected(DefiniteError):
    """A read or transaction needs versions that are older than the history of its keyspace."""

    code = "COLLECTED"


class SiblingsFound(DefiniteError):
    """The key has several concurrent values and no rule that selects one."""

    code = "SIBLINGS"


class Fenced(DefiniteError):
    """The caller no longer holds the lock or leadership that the write required."""

    code = "FENCED"


class LockCycle(DefiniteError):
    """Locks wait for each other in a circle, so this caller stopped waiting; the message shows the circle."""

    code = "LOCKCYCLE"


class QueueFull(DefiniteError):
    """The queue has reached its capacity."""

    code = "QUEUEFULL"


class BadPayload(DefiniteError):
    """A stored or received value does not fit the type that the program expects."""

    code = "PAYLOAD"


class Refused(DefiniteError):
    """The command is valid but was refused; the message gives the reason."""

    code = "ERR"


class Denied(Refused):
    """The user has no permission for a command, key or channel."""

    code = "NOPERM"


class TimedOut(IndefiniteError):
    """No response arrived in time."""

    code = "TIMEDOUT"


class ConnectionLost(IndefiniteError):
    """The connection broke after the request was sent."""

    code = "CONNLOST"


class Stopped(IndefiniteError):
    """The node stopped while the request was in flight."""

    code = "STOPPED"


class LeaseLost(IndefiniteError):
    """The lease of a lock or leadership ended before the block that it protects."""

    code = "LEASELOST"


class StorageError(QuorateError):
    """A node's own files are unusable, so the node stops."""

    code = "STORAGE"


class Corrupt(StorageError):
    """Data on disk differ from what was written; the message names the file, the offset and what to do."""

    code = "CORRUPT"


class ForeignData(StorageError):
    """A data directory belongs to another node or cluster, or to a newer version."""

    code = "FOREIGN"


class SyncFailed(StorageError):
    """A sync failed. Writes since the last successful one may be lost, so the node stops and never retries."""

    code = "SYNC"


class DiskError(StorageError):
    """Reading or writing a file failed."""

    code = "DISK"


def _leaves(root: type[QuorateError]) -> dict[str, type[QuorateError]]:
    found: dict[str, type[QuorateError]] = {}
    for child in root.__subclasses__():
        if "code" in vars(child):  # a subclass that inherits its code does not replace its parent
            found[child.code] = child
        found.update(_leaves(child))
    return found


OUTAGE_CODES = frozenset(kind.code for kind in (Overloaded, NotLeader, Unreachable, DiskFull, Stale, TimedOut))
"""Errors that are not caused by the request. They use the error budget."""


FINAL_CODES = frozenset(("CROSSKEYSPACE", "CROSSSLOT", "UNSUPPORTED"))
"""A `Refused` with one of these as its `code` concerns the request itself, whatever the data is."""


def from_code(code: str, text: str) -> QuorateError:
    """Return the error for a wire code; an unknown code gives `Refused`.

    Complexity: O(number of error classes); not for hot paths.
    """
    kind = _leaves(QuorateError).get(code, Refused)
    if code == "ERR":
        kind = Refused
    error = kind(text or code)  # a script may return an error of one word
    if code in FINAL_CODES:
        error.code = code
    return error
