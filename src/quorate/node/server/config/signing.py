"""[signing]: the keys of protocols that tolerate Byzantine nodes."""

from collections.abc import Sequence
from hashlib import sha256
from typing import TYPE_CHECKING, Final, Self

import msgspec

from quorate.kernel import GroupId, NodeId
from quorate.kernel.errors import ConfigError

if TYPE_CHECKING:
    from quorate.base.crypto import Keys

AUDIT_GROUP: Final = GroupId(2000)
"""The number of the audit log: above the shared groups, and below those of keyspaces."""


class Signing(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[signing]: hexadecimal keys from `quorate security keys`, for protocols that tolerate Byzantine nodes."""

    # This node's private key. Only the node's user should be able to read the file.
    secret: str = ""
    # The public keys of all nodes: id → key; fixed when the cluster is created.
    public: dict[int, str] = {}
    # Only for honeybadger: this node's share of the group's secret.
    share: str = ""
    # The public values of all shares: id → value.
    shares: dict[int, str] = {}

    @classmethod
    def dealt(cls, nodes: Sequence[NodeId], seed: bytes) -> dict[NodeId, Self]:
        """Return the keys of all nodes, derived from a secret seed."""
        from quorate.base.crypto import public_key_of, threshold, tolerated_by

        secrets = {node: sha256(b"%d " % node + seed).hexdigest() for node in nodes}
        public = {int(node): public_key_of(secret) for node, secret in secrets.items()}
        dealt = threshold.deal(threshold.Ed25519Group(), nodes, tolerated_by(len(nodes)) + 1, seed)
        shares = {int(node): point.hex() for node, point in dealt[nodes[0]].public.items()}
        return {node: cls(secrets[node], public, f"{dealt[node].secret:064x}", shares) for node in nodes}

    def to_toml(self) -> str:
        """Return the table."""
        table = {name: value for name, value in msgspec.structs.asdict(self).items() if value}
        return msgspec.toml.encode({"signing": table}).decode()

    @property
    def fingerprint(self) -> str:
        """A short hash of all public values, to detect mistakes."""
        return sha256(repr((sorted(self.public.items()), sorted(self.shares.items()))).lower().encode()).hexdigest()[:8]

    def keys(self, log: str, node: NodeId, members: tuple[NodeId, ...]) -> "Keys":
        """Return a node's keys for one log; raise ConfigError if they are missing or do not fit together."""
        from quorate.base.crypto import Ed25519Keys, parse_key, parse_points, public_key_of, threshold

        if tuple(sorted(self.public)) != members:
            raise ConfigError(
                f"signing.public needs the keys of nodes {list(members)}, got {sorted(self.public)}; "
                "see `quorate security keys`"
            )
        keys = Ed25519Keys(log, self.public, self.secret)
        if public_key_of(self.secret) != self.public[node].lower():
            raise ConfigError(f"signing.secret does not belong to signing.public.{node}; use the key of node {node}")
        if self.share or self.shares:
            group, points = threshold.Ed25519Group(), parse_points(self.shares, "signing.shares")
            share = int.from_bytes(parse_key(self.share, "signing.share")) % group.ORDER
            if tuple(points) != members or not share or threshold.public_value(group, share) != points[node]:
                raise ConfigError(
                    "signing.share and signing.shares must be this node's output of `quorate security keys deal`"
                )
            keys.shared = threshold.ThresholdKey(group, points, share)
        return keys
