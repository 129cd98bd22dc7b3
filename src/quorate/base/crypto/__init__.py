"""What protocols against Byzantine nodes need: signatures, Merkle proofs, erasure codes and threshold cryptography.

Source      See each module. The arithmetic on the curve is libsodium's, from the extra `bft`.
"""

from quorate.base.crypto import erasure, merkle, threshold
from quorate.base.crypto.keys import Ed25519Keys, Keys, SimulatedKeys, parse_key, parse_points, public_key_of
from quorate.base.crypto.statements import Certificate, Digest, Signed, Signer, digest_of, quorum_of, tolerated_by

__all__ = [
    "Certificate", "Digest", "Ed25519Keys", "Keys", "Signed", "Signer", "SimulatedKeys", "digest_of", "erasure",
    "merkle", "parse_key", "parse_points", "public_key_of", "quorum_of", "threshold", "tolerated_by",
]  # fmt: skip
