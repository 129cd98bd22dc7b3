"""Miller et al. 2016: the parts of HoneyBadgerBFT. Node 4 is Byzantine."""

from itertools import combinations, product
from random import Random

import pytest

from quorate.base.crypto import Signer, SimulatedKeys, merkle, threshold
from quorate.kernel import Called, Persist, Received, Send, Started
from quorate.protocols.byzantine import Request
from quorate.protocols.honeybadger import Agreement, Aux, Broadcast, Coin, Conf, Estimate
from quorate.protocols.honeybadger.messages import Decryption, Echo, Parts, Ready, Stripe, Value
from quorate.protocols.honeybadger.subset import Subset
from quorate.protocols.ordering import Configuration, Design, Propose, Settings

NODES, HONEST = (1, 2, 3, 4), (1, 2, 3)
KEYS = threshold.deal(threshold.SimulatedGroup(), NODES, 2, b"")
STRIPES = Broadcast(1, NODES).stripes_of(b"data")


def test_a_broadcast_has_the_thresholds_of_figure_2():
    ready, echoes = Ready(4, STRIPES[0].root), [Echo(4, stripe) for stripe in STRIPES]
    one, other = Broadcast(1, NODES), Broadcast(1, NODES)
    assert [one.take(node, echoes[node - 1]) for node in NODES] == [[], [], [ready], []]
    assert [one.take(node, ready) or one.data for node in HONEST] == [None, None, b"data"]
    assert [other.take(node, ready) for node in HONEST] == [[], [ready], []]
    assert [node for node in NODES if one.is_valid(node, Value(4, STRIPES[0]))] == [4]
    assert [node for node in NODES if one.is_valid(node, echoes[1])] == [2]


def test_stripes_that_do_not_fit_together_give_all_nodes_the_same_result():
    tree, pieces = merkle.Tree(), [STRIPES[0].data, STRIPES[1].data, b"abc", b""]
    for piece in pieces:
        tree.append(piece)
    for places in combinations(range(4), 2):
        broadcast = Broadcast(1, NODES)
        for place in places:
            broadcast.take(place + 1, Echo(4, Stripe(tree.root(), tree.path(place, 4), pieces[place])))
        for node in HONEST:
            broadcast.take(node, Ready(4, tree.root()))
        assert broadcast.data == b""


@pytest.mark.slow
def test_all_nodes_decide_the_same_honest_input_in_any_order():
    for seed in range(200):
        rng = Random(seed)
        nodes = {node: Agreement(1, KEYS[node], b"%d" % seed) for node in HONEST}
        inputs = {node: rng.random() < 0.5 for node in HONEST}
        wire = [(node, to, vote) for node in HONEST for vote in nodes[node].start(value=inputs[node]) for to in HONEST]
        for to, number in product(HONEST, range(4)):
            value = rng.random() < 0.5
            lies = [
                Estimate(1, number, True),
                Estimate(1, number, False),
                Aux(1, number, value),
                Conf(1, number, value),
            ]
            lies.append(Coin(1, number, KEYS[4].share(rng.randbytes(7))))
            wire += [(4, to, vote) for vote in lies if rng.random() < 0.8]
        while wire:
            sender, node, vote = wire.pop(rng.randrange(len(wire)))
            wire += [(node, to, sent) for sent in nodes[node].take(sender, vote) for to in HONEST]
        [decision] = {node.decision for node in nodes.values()}
        assert decision in inputs.values(), seed
        assert len({node.coin(2) for node in nodes.values()} - {None}) <= 1, seed


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_a_subset_has_n_minus_f_proposals_and_is_fixed_before_any_is_decrypted(seed):
    rng, nodes = Random(seed), {node: Subset(node, KEYS[node], b"") for node in NODES[: 3 + seed % 2]}
    for node, subset in nodes.items():
        subset.propose(b"proposal %d" % node)
    pairs = [(node, to) for node in nodes for to in nodes if to != node]
    wire = [(node, to, part) for node, to in pairs for part in (nodes[node].values[to], *nodes[node].sent)]
    wire += [(4, to, Decryption(1, KEYS[4].share(b"wrong"))) for to in HONEST]
    while wire:
        wire.sort(key=lambda one: (one[2].proposer == 3, rng.random()))  # node 3 is slow
        sender, node, part = wire.pop(0)
        subset, count = nodes[node], len(nodes[node].sent)
        if subset.is_wanted(sender, part):
            subset.take(sender, part)
            assert not subset.is_wanted(sender, part)
        wire += [(node, to, sent) for sent in subset.sent[count:] for to in nodes if to != node]
        if isinstance(subset.sent[-1], Decryption):
            assert None not in [one.decision for one in subset._agreements.values()]
    [proposals] = {tuple(subset.proposals) for subset in nodes.values()}
    assert len([one for one in proposals if one.startswith(b"proposal")]) == len(proposals) >= 3


@pytest.mark.parametrize("wrong", ["nothing", "label", "signature", "encoding"])
def test_an_invalid_proposal_is_skipped(wrong):
    """With the label of node 1, the liar could have a ciphertext of that node decrypted early."""
    settings = {node: Settings(node=node, configuration=Configuration(NODES)) for node in NODES}
    machines = {node: Design("honeybadger").make(settings[node], [], Random(0)) for node in NODES}
    subset = machines[4]._instance(1).subset
    request = Signer(4, (), SimulatedKeys(3 if wrong == "signature" else 4)).sign(Request(1, (b"x",)))
    subset._labels[4] = subset._labels[1 if wrong == "label" else 4]
    machines[4]._sample = lambda: 5 if wrong == "encoding" else (request,)
    events = [(node, Started()) for node in NODES]
    for node, event in events:
        sends = [one for one in machines[node].step(event, now=0) if type(one) is Send]
        events += [(one.to, Received(node, one.message)) for one in sends]
    assert {machines[node].blocks[1].block for node in HONEST} == {(request,) if wrong == "nothing" else ()}


def test_a_node_repeats_the_same_parts_after_a_restart():
    def run(records, *events):
        machine = Design("honeybadger").make(Settings(node=1, configuration=Configuration(NODES)), records, Random(0))
        effects = [one for event in (Started(), *events) for one in machine.step(event, now=0)]
        parts = [part for one in effects if type(one) is Send and one.to == 2 for part in one.message.statement.parts]
        logged = [record for one in effects if type(one) is Persist for record in one.records]
        return [part for part in parts if type(part) is Echo], logged, machine.recovery_records()

    def value(data, key=4):
        parts = Parts(1, (Value(4, Broadcast(4, NODES).stripes_of(data)[0]),))
        return Received(4, Signer(4, (), SimulatedKeys(key)).sign(parts))

    echoes, *logs = run([], Called(Propose((b"x",), 1)), value(b"forged", key=3), value(b"data"))
    assert echoes[1:] == [Echo(4, STRIPES[0])]
    assert [run(records, value(b"other"))[0] for records in logs] == [echoes, echoes]
