"""Binary agreement with a common coin.

In each round, a node ends with one value or with both, and two honest nodes never end with different single values. A
node with one value keeps it, and decides if the coin shows it. A node with both takes the coin. `Conf` fixes the
possible single value before any node can know the coin, so all estimates become equal with probability 1/2.

Source      Mostéfaoui, Moumen & Raynal 2014; `Conf`: MacBrough 2018, "Cobalt".
"""

from collections import defaultdict
from collections.abc import Iterable
from hashlib import sha256
from typing import Final

import msgspec

from quorate.base.crypto import threshold, tolerated_by
from quorate.kernel import NodeId
from quorate.protocols.honeybadger.messages import Aux, Coin, Conf, Estimate, Vote

FIXED_COINS: Final = (True, False)
"""The coins of the first rounds. Safety does not depend on the coin, and most agreements end here."""


class Round(msgspec.Struct):
    """The messages of one round."""

    estimates: list[bool] = []
    # Values with 2f+1 estimates (bin_values in the paper), in the order of arrival.
    supported: list[bool] = []
    aux: list[bool] = []
    conf: list[bool | None] = []
    shares: dict[NodeId, bytes] = {}
    # The estimates that this node has sent; its values after Aux and after Conf, which are empty until then.
    relayed: list[bool] = []
    after_aux: tuple[bool, ...] = ()
    after_conf: tuple[bool, ...] = ()


class Agreement:
    """One node's view of one agreement. Methods return messages for all nodes, including this one.

    For each sender and round, the caller passes at most one message of each type, and one `Estimate` of each value.
    """

    def __init__(self, proposer: NodeId, key: threshold.ThresholdKey, name: bytes) -> None:
        self.round = 0
        self.estimate: bool | None = None
        self.decision: bool | None = None
        self._proposer = proposer
        self._key = key
        self._name = name
        self._faulty_count = tolerated_by(len(key.public))
        self._rounds: defaultdict[int, Round] = defaultdict(Round)

    def start(self, *, value: bool) -> list[Vote]:
        """Set this node's input, unless it has one."""
        if self.estimate is not None:
            return []
        self.estimate = value
        return self._advance()

    def take(self, sender: NodeId, vote: Vote) -> list[Vote]:
        """Handle a message."""
        state = self._rounds[vote.round]
        sent: list[Vote] = []
        match vote:
            case Estimate(_, number, value):  # also in past rounds, in which other nodes may still be
                state.estimates.append(value)
                if state.estimates.count(value) > self._faulty_count:
                    sent += self._relay(number, value=value)
                if state.estimates.count(value) == 2 * self._faulty_count + 1:
                    sent += [] if state.supported else [Aux(self._proposer, number, value)]
                    state.supported.append(value)
            case Aux():
                state.aux.append(vote.value)
            case Conf():
                state.conf.append(vote.value)
            case Coin(_, number, share):
                if len(state.shares) <= self._faulty_count and self._key.is_share(sender, self._base(number), share):
                    state.shares[sender] = share.point
        return sent + self._advance()

    def coin(self, number: int) -> bool | None:
        """Return the coin of a round; None until f+1 shares have arrived."""
        if number < len(FIXED_COINS):
            return FIXED_COINS[number]
        shares = self._rounds[number].shares
        return sha256(self._key.combine(shares)).digest()[0] > 127 if len(shares) > self._faulty_count else None

    def _base(self, number: int) -> bytes:
        return self._key.group.hashed(b"coin %d " % number + self._name)

    def _relay(self, number: int, *, value: bool) -> list[Vote]:
        if value in self._rounds[number].relayed:
            return []
        self._rounds[number].relayed.append(value)
        return [Estimate(self._proposer, number, value)]

    def _advance(self) -> list[Vote]:
        sent: list[Vote] = []
        # After its decision, a node takes part only in rounds that another node has begun.
        while self.estimate is not None and (self.decision is None or self.round in self._rounds):
            state = self._rounds[self.round]
            sent += self._relay(self.round, value=self.estimate)
            is_secret = self.round >= len(FIXED_COINS)
            if not state.after_aux:
                state.after_aux = self._values_of(state.aux, state)
                if state.after_aux and is_secret:
                    sent.append(self._conf(state))
            if state.after_aux and not state.after_conf:
                state.after_conf = self._confirmed(state) if is_secret else state.after_aux
                if state.after_conf and is_secret:
                    sent.append(Coin(self._proposer, self.round, self._key.share(self._base(self.round))))
            if not state.after_conf or (coin := self.coin(self.round)) is None:
                break
            if state.after_conf == (coin,) and self.decision is None:
                self.decision = coin
            self.estimate = coin if coin in state.after_conf else not coin
            self.round += 1
        return sent

    def _conf(self, state: Round) -> Conf:
        return Conf(self._proposer, self.round, state.after_aux[0] if len(state.after_aux) == 1 else None)

    def _confirmed(self, state: Round) -> tuple[bool, ...]:
        return self._values_of(state.conf, state)

    def _values_of(self, votes: Iterable[bool | None], state: Round) -> tuple[bool, ...]:
        """Return the values in n-f votes for supported values; empty while there are fewer such votes."""
        counted = [vote for vote in votes if vote in state.supported or len(state.supported) == 2]
        needed_count = len(self._key.public) - self._faulty_count
        single = tuple(value for value in state.supported if counted.count(value) >= needed_count)
        return single or ((False, True) if len(counted) >= needed_count else ())
