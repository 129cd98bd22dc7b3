"""HoneyBadgerBFT: an order among 3f+1 nodes, f of them Byzantine, without a leader and without timeouts.

For each block, every node encrypts a proposal and spreads it by reliable broadcast. One binary agreement per node
decides whether its proposal is included; at least n-f are. Only then do the nodes decrypt, so that the network cannot
hold back a proposal because of its content.

Parts       `broadcast.py`, `agreement.py`, `subset.py`; `core.py` runs one subset per block.
Persists    Its proposal and all parts that it has received for undecided blocks, before it reacts to them.
Source      Miller, Xia, Croman, Shi & Song 2016, "The Honey Badger of BFT Protocols".
Deviations  docs/protocols/honeybadger.md has those that users notice. The others follow.

- The paper reveals the coin right after `Aux`, so a liar that controls the network can prevent every decision. One more
  exchange, `Conf`, cures that. It carries only the values that `Aux` has settled; sending all supported values costs
  rounds. `quorate lab show coin-attack` shows both bugs.
- The first two rounds have the coins 1 and 0, and no `Conf`.
- Coin and encryption use Diffie-Hellman with proofs instead of pairings.
- Nodes sign the resulting block. Its certificate ends all agreements, and goes to nodes that are behind.
- A timer repeats lost messages. Inputs are persisted, so a restart is not a fault.

A node proposes its own request and one random other. `core.py` has the paper's figure 1, `broadcast.py` figure 2,
`subset.py` figure 4 and `agreement.py` figure 11.
"""

from quorate.protocols.honeybadger.agreement import FIXED_COINS, Agreement
from quorate.protocols.honeybadger.broadcast import Broadcast
from quorate.protocols.honeybadger.core import HoneyBadger
from quorate.protocols.honeybadger.messages import Aux, Coin, Conf, Estimate, Vote
