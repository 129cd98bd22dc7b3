"""Bugs of PBFT and HoneyBadgerBFT."""

from functools import partial
from typing import Any

from quorate.base.crypto import Certificate, Signed, Signer, threshold, tolerated_by
from quorate.kernel import Message, NodeId
from quorate.lab.museum.bug import exhibit
from quorate.protocols.byzantine import Request, Status
from quorate.protocols.honeybadger.agreement import Agreement, Round
from quorate.protocols.honeybadger.messages import Conf
from quorate.protocols.honeybadger.subset import Subset
from quorate.protocols.pbft import PBFT, Prepare

_FEW_CLIENTS = {"node_count": 4, "operations_per_second": 10}
_ONLY_A_LIAR = {**_FEW_CLIENTS, "liar_count": 1, "has_random_faults": False, "aims": {}}
# Nodes lose messages and the primary is often cut off, so that views change while nodes differ.
_LOSSY = {**_FEW_CLIENTS, "lose_share": 0.2, "has_random_faults": False, "aims": {"isolate a proposing leader": 0.1}}
_pbft = partial(exhibit, layer="pbft", level="core", design="pbft", caught_by=("invariant",), conditions=_LOSSY)


@_pbft(
    name="view-change-without-certificates",
    story="A ViewChange does not report prepared blocks, so the next primary replaces a decided one. No node lies.",
    source="dedis/cothority#2079: a fork of ByzCoin; Castro & Liskov 1999, §4.4",
    first_seed=42,
)
class _NoCertificates(PBFT):
    def _certificates(self) -> tuple[Certificate[Prepare], ...]:
        return ()


@_pbft(
    name="view-change-sent-once",
    story="A lost ViewChange is not repeated. Its sender has left the old view, and the new one never gets a quorum.",
    source="hyperledger-archives/fabric#1917",
    caught_by=("no progress",),
    first_seed=5,
    is_slow=True,
)
class _SentOnce(PBFT):
    def _repeat(self, peer: NodeId, status: Status) -> None:
        if self.is_active:
            super()._repeat(peer, status)


@_pbft(
    name="request-executed-again",
    story="A request is executed whenever it is in a block, but a new primary may propose it a second time.",
    source="Castro & Liskov 1999, §4.1: timestamps give exactly-once semantics",
    caught_by=("not linearizable",),
    first_seed=22,
    is_slow=True,
)
class _Replayed(PBFT):
    def _is_fresh(self, request: Request, last_number: int) -> bool:
        return request.number >= last_number


@_pbft(
    name="signature-not-verified",
    story="A statement counts for the member that it names. One liar then votes and writes for all members.",
    source="Castro & Liskov 1999, §4.2: a message is accepted only if its signature is correct",
    conditions=_ONLY_A_LIAR,
    caught_by=("invariant", "no progress", "not linearizable"),
    first_seed=6,
    is_slow=True,
)
class _Credulous(Signer):
    def is_authentic(self, signed: Signed[Message]) -> bool:
        return signed.signer in self.members


@_pbft(
    name="quorum-of-2f-plus-1",
    story="A quorum is 2f+1 nodes, whatever their number. Of five nodes, two such quorums may share only the liar.",
    source="Saltini & Hyland-Wood 2019, Correctness Analysis of IBFT",
    conditions={**_ONLY_A_LIAR, "node_count": 5},
    first_seed=3,
    is_slow=True,
)
class _SmallQuorum(Signer):
    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.quorum = 2 * tolerated_by(len(self.members)) + 1


@exhibit(
    name="decryption-share-not-verified",
    story="A node combines the first f+1 shares. With a liar's among them, nodes decrypt different blocks.",
    source="Miller et al. 2016, section 4.3: decryption must identify invalid shares",
    layer="honeybadger",
    level="core",
    design="honeybadger",
    caught_by=("no progress",),
    conditions=_ONLY_A_LIAR,
    is_slow=True,
)
class _AnyShare(Subset):
    def _is_share(self, sender: NodeId, text: threshold.Ciphertext, share: threshold.Share) -> bool:
        return True


# These two need an adversary that controls every delivery, so `quorate lab show coin-attack` runs them, not a campaign.


class WithoutConf(Agreement):
    """The paper's agreement, which reveals the coin right after Aux (amiller/HoneyBadgerBFT#59)."""

    def _confirmed(self, state: Round) -> tuple[bool, ...]:
        return state.after_aux


class ConfOfAllValues(Agreement):
    """The first repair, which sends all supported values in Conf (initc3/HoneyBadgerBFT-Python#57)."""

    def _conf(self, state: Round) -> Conf:
        return Conf(self._proposer, self.round, state.supported[0] if len(state.supported) == 1 else None)
