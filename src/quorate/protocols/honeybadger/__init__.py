"""HoneyBadgerBFT: an order among 3f+1 nodes, f of them Byzantine, without a leader and without timeouts.

For each block, every node encrypts a proposal and spreads it by reliable broadcast. One binary agreement per node
decides whether its proposal is included; at least n-f are. Only then do the nodes decrypt, so that the network cannot
hold back a proposal because of its content.

Parts       `broadcast.py`, `agreement.py`, `subset.py`; `core.py` runs one subset per block.
Persists    Its proposal and all parts that it has received for undecided blocks, before it reacts to them.
Source      Miller, Xia, Croman, Shi & Song 2016, "The Honey Badger of BFT Protocols".
Deviations  See docs/protocols/honeybadger.md.
"""

from quorate.protocols.honeybadger.agreement import FIXED_COINS, Agreement
from quorate.protocols.honeybadger.broadcast import Broadcast
from quorate.protocols.honeybadger.core import HoneyBadger
from quorate.protocols.honeybadger.messages import Aux, Coin, Conf, Estimate, Vote
