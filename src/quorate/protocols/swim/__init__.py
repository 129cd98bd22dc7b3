"""SWIM with Lifeguard: membership and failure detection. Source: Das et al. 2002; Dadgar et al. 2018.

`probing.py` has §3.1 of SWIM, `rumours.py` §4.1, `members.py` §4.2 and §4.3, and `suspicion.py` Lifeguard's timeouts.

Limits:

- Never reuse an id. A dead member is forgotten after a day; a late message can then revive it briefly.
- Members are trusted. An incarnation may grow by at most 2²⁰ per message, but a hostile member can suspect others.
- Members that all start at once may need 30 s to know each other.

To use it alone, create `Swim(SwimConfig.profile("lan", node=…, seeds=(…)), (), rng)`. `SealedCodec` encrypts its
messages with AES-GCM, for 33 bytes each. To replace a key, `add` the new one on all members, then `use` it on all, and
then `remove` the old one.
"""

from quorate.protocols.swim.calls import Join, Leave, UpdateMetadata
from quorate.protocols.swim.config import PROFILES, SwimConfig
from quorate.protocols.swim.core import TRANSITIONS, Swim
from quorate.protocols.swim.encryption import SEAL_BYTES, Keyring, SealedCodec
from quorate.protocols.swim.invariants import InvariantBroken, MemberHistory, check_members
from quorate.protocols.swim.members import (
    ALIVE,
    DEAD,
    INCARNATION_MAX,
    LEFT,
    METADATA_BYTES_MAX,
    STATUS_NAMES,
    SUSPECT,
    Known,
    Member,
    Members,
    ProbeOrder,
    supersedes,
)
from quorate.protocols.swim.messages import (
    MESSAGES,
    Ack,
    Gossip,
    Nack,
    Ping,
    PingRequest,
    SwimMessage,
    SyncRequest,
    SyncState,
)
from quorate.protocols.swim.outputs import Departed, Joined, MemberChanged, Refused
from quorate.protocols.swim.rumours import Rumours
from quorate.protocols.swim.suspicion import (
    confirmations_wanted,
    retransmit_limit,
    suspicion_min,
    suspicion_span,
    sync_span,
)
