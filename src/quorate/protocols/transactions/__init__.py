"""The state of keyspaces in ranges: versions of keys, votes on transactions, and the messages about them.

The design rests on these choices:

- A range casts one vote for all its keys, so a part is always complete. A merge gives up while a part is prepared.
- Ranges remember outcomes for 30 s. Unlike sessions, outcomes can be copied by a split and united by a merge.
- Leaders broadcast where ranges are, because a directory would only be a hint.
- One checkpoint holds all ranges of a keyspace on a node, so idle ranges never hold back log files.
- Only leaders propose, and gateways repeat requests. A `Group` per range would need a timer, a state file and a replica
  on every gateway.
- Each range knows its right neighbour, so a frozen range can tell that its merge was given up, without a record of
  merges.
- The log says how old the history may be. No reply depends on older rows, so each replica removes them by itself.
- The balancer plans a few moves at a time, because it must continue from any half-finished state.
- Nodes follow any committed time, but clients cannot advance it more than 10 s beyond the wall clock.
- Leaders queue no requests for locked keys, because a waiting request would delay the holder's replies on the same
  connection.
- Gateways run Redis commands on the values that they read, so ranges store only bytes.
"""

from quorate.base.common.range_messages import (
    BATCHES,
    BUNDLE_COUNT_MAX,
    CATALOG,
    COMMAND,
    DONE,
    END,
    KEY_BYTES_MAX,
    KEY_COUNT_MAX,
    READ_BYTES_MAX,
    REQUESTS,
    RESERVED,
    RESPONSES,
    SCANNED_COUNT_MAX,
    SECOND_US,
    STRING,
    Absorb,
    Batch,
    Change,
    Check,
    Claim,
    Commit,
    Commits,
    Describe,
    Description,
    Forget,
    Freeze,
    Get,
    Keys,
    Prepare,
    Query,
    RangeInfo,
    Request,
    Require,
    Resolve,
    Response,
    Row,
    Rows,
    Scan,
    Span,
    Split,
    Tagged,
    Thaw,
    Vote,
    Votes,
    born_at,
    joined_spans,
    make_id,
    split_group,
)
from quorate.base.common.range_values import (
    COLLECTION,
    EXPIRING,
    TERM_BYTES_MAX,
    encode_ordered,
    split_expiry,
    term_of,
)
from quorate.protocols.transactions.coordinator import Coordinator
from quorate.protocols.transactions.machine import STATES, RangeMachine, RangeState, decide
from quorate.protocols.transactions.versions import Versions, expired_keys
