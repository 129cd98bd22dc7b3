"""The synchronous client of an audit log."""

from quorate.api.blocking.bridge import Twin, blocking, iterated
from quorate.client import AuditLog


class SyncAuditLog(Twin[AuditLog]):
    """See `AuditLog`."""

    append = blocking(AuditLog.append)
    records = iterated(AuditLog.records)
    prove = blocking(AuditLog.prove)
