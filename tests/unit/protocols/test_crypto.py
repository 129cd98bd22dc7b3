"""Signatures, Merkle proofs, the erasure code and threshold cryptography."""

from itertools import combinations

import pytest
from msgspec.structs import replace

from quorate.base.crypto import Ed25519Keys, erasure, merkle, public_key_of, quorum_of, threshold, tolerated_by


def test_two_quorums_share_an_honest_node_and_honest_nodes_form_one():
    for count in range(4, 32):
        assert 2 * quorum_of(count) - count > tolerated_by(count)
        assert quorum_of(count) <= count - tolerated_by(count)


def test_a_signature_is_bound_to_signer_data_log_and_members():
    secret = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60"  # RFC 8032, test 1
    public = {1: public_key_of(secret), 2: public_key_of("02" * 32)}
    assert public[1] == "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"
    keys = Ed25519Keys("log", public, secret)
    signature = keys.sign(b"x")
    assert keys.verifies(1, b"x", signature)
    assert not any(keys.verifies(*one) for one in [(2, b"x", signature), (1, b"y", signature), (1, b"x", b"")])
    assert not Ed25519Keys("other", public).verifies(1, b"x", signature)
    assert not Ed25519Keys("log", {1: public[1]}).verifies(1, b"x", signature)


def test_a_merkle_path_proves_one_leaf_at_one_place():
    """The leaves and the root are the test vector of Certificate Transparency."""
    leaves = [b"", b"\0", b"\x10", b" !", b"01", b"@ABC", b"PQRSTUVW", b"`abcdefghijklmno"]
    tree = merkle.Tree()
    roots = [tree.append(leaf) or tree.root() for leaf in leaves]
    assert roots[-1].hex() == "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328"
    for count, root in enumerate(roots, 1):
        for place in range(count):
            path, claims = tree.path(place, count), [(one, at) for one in leaves for at in range(-1, 9)]
            proven = [(one, at) for one, at in claims if merkle.includes(root, one, path, place=at, leaf_count=count)]
            assert proven == [(leaves[place], place)]


@pytest.mark.parametrize("data", [b"", b"\0\1\0", bytes(range(256))], ids=len)
def test_any_three_of_seven_stripes_restore_the_data(data):
    stripes = erasure.encode(data, needed_count=3, stripe_count=7)
    assert {erasure.decode(dict(some)) for some in combinations(enumerate(stripes), 3)} == {data}


@pytest.mark.parametrize("group", [threshold.Ed25519Group(), threshold.SimulatedGroup()])
def test_any_two_valid_shares_decrypt_and_one_does_not(group):
    keys = threshold.deal(group, (1, 2, 3, 4), 2, b"seed")
    key, text = keys[1], keys[2].encrypt(b"a sealed bid", b"label")
    shares = {node: one.share(text.point) for node, one in keys.items()}
    for nodes in [*combinations(keys, 2), (1,)]:
        assert (key.decrypt(text, {node: shares[node].point for node in nodes}) == b"a sealed bid") == (len(nodes) == 2)
    assert [node for node in keys if key.is_share(node, text.point, shares[3])] == [3]
    for wrong in ({"point": shares[2].point}, {"point": bytes(32)}, {"response": b""}):
        assert not key.is_share(3, text.point, replace(shares[3], **wrong))
    assert key.is_ciphertext(text, b"label")
    assert not key.is_ciphertext(text, b"other")
    assert not any(key.is_ciphertext(replace(text, **{name: b"x"}), b"label") for name in ("masked", "point"))
