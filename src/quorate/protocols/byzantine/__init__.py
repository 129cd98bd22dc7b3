"""What the ordered protocols that tolerate Byzantine nodes share; see `ledger.py`.

Source      Castro & Liskov 1999: signed requests (section 4.1) and checkpoints (section 4.3).
"""

from quorate.protocols.byzantine.ledger import REQUEST_BYTES_MAX, Ledger, first_blocks
from quorate.protocols.byzantine.messages import (
    Block,
    Checkpoint,
    Commit,
    Count,
    Decided,
    Learned,
    LedgerMessage,
    LedgerRecord,
    Request,
    SendBlocks,
    Status,
    Truncated,
)

__all__ = [
    "REQUEST_BYTES_MAX", "Block", "Checkpoint", "Commit", "Count", "Decided", "Learned", "Ledger", "LedgerMessage",
    "LedgerRecord", "Request", "SendBlocks", "Status", "Truncated", "first_blocks",
]  # fmt: skip
