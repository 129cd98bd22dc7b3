"""Mazières 2016, "The Stellar Consensus Protocol"."""

from itertools import combinations
from pathlib import Path
from random import Random

import pytest
from typer.testing import CliRunner

from quorate.base.crypto import Certificate, Signed
from quorate.cli.app import app
from quorate.kernel import Persist, Received
from quorate.kernel.errors import ConfigError
from quorate.protocols.byzantine import Commit, Request
from quorate.protocols.ordering import Configuration, Design, Settings
from quorate.protocols.scp import Trust, TrustSearch
from quorate.protocols.scp.messages import NO_BALLOT, Nominate, Offer, Prepare
from quorate.protocols.scp.slot import Slot

FOUR = Trust(dict.fromkeys("abcd", "3 of (a b c d)"))
FIVE = Trust(dict.fromkeys("abcde", "4 of (a b c d e)"))
TIERED = Trust(dict.fromkeys("abcd", "3 of (a b c d)") | {"e": "2 of (a b c d)", "f": "2 of (e d 1 of (a b))"})


def state(text):
    """`2x 2x - 1x 1` gives b, p, p', h and c; a single letter is an accepted commit."""
    if len(text) == 1:
        return Commit(0, 1, text.encode())
    words = text.split()
    ballots = [NO_BALLOT if word == "-" else (int(word[:-1]), word[-1].encode()) for word in words[:4]]
    return Prepare(1, *ballots, *map(int, words[4:]))


@pytest.mark.parametrize(
    ("own", "heard", "expected"),
    [
        ("1x", ["1x"] * 2, "1x"),
        ("1x", ["1x"] * 3, "1x 1x"),
        ("1x", ["1y 1y"], "1x"),
        ("1x", ["1y 1y"] * 2, "1x 1y"),  # a blocking set overrules the vote
        ("1x", ["1x 1x"] * 3, "1x 1x - 1x 1"),
        ("2x", ["1x 1x"] * 3, "2x 1x - 1x"),  # it has voted to go beyond h
        ("1x", ["1y 1y 1x"] * 2 + ["1x 1x"], "1x 1y 1x 1x"),  # p' is evidence; h is aborted
        ("1x 1x - 1x 1", ["2y 2y"] * 2, "2x 2y 1x 1x"),  # the vote to commit is withdrawn
        ("1y 1y - 1y 1", ["3x", "5x"], "3y 1y - 1y 1"),  # the lowest counter, with the value of h
        ("1x", ["5000x"] * 2, "1x"),
        ("1x 1x - 1x 1", ["1x 1x - 1x 1"] * 3, "x"),
        ("2x 2x - 2x 2", ["1x 1x - 1x 1"] * 3, "2x 2x - 2x 2"),  # the ranges do not overlap
        ("1x", ["y"] * 2, "y"),
    ],
)
def test_the_steps_of_the_ballot_protocol(own, heard, expected):
    """§6.2.1, with five nodes: a quorum has four and a blocking set two."""
    slot = Slot(FIVE, "a", 1)
    slot.candidate = b"x"
    for node, text in zip("abcde", [own, *heard], strict=False):
        slot.hear(node, state(text))
    slot.advance()
    assert slot.statements() == [state(expected)]


def test_a_ballot_times_out_only_when_a_quorum_has_reached_it():
    """§6.2.2. The slice of f is complete with e and d, but theirs are not. A delayed statement changes nothing."""
    slot = Slot(TIERED, "f", 1)
    for node in "fedab":
        assert not slot.has_quorum_at_ballot
        slot.hear(node, state("2x"))
        slot.hear(node, state("1x"))
    assert slot.has_quorum_at_ballot
    assert slot.prepares["a"] == state("2x")


def lie(rng):
    ballot = (rng.choice((1, 1, 2, 3, 2**62)), rng.choice((b"a", b"b", b"c")))
    prepare = Prepare(1, ballot, ballot, NO_BALLOT, ballot, rng.randrange(3))
    return rng.choice((prepare, prepare, Nominate(1, ballot[1:], ballot[1:]), Commit(0, 1, ballot[1])))


@pytest.mark.slow
@pytest.mark.parametrize("seed_count", [40, pytest.param(2_000, marks=pytest.mark.long)])
def test_intact_nodes_agree_and_never_get_stuck(seed_count):
    """§6.3. Node d tells each node something else, and timers fire at any time. Then the network becomes timely."""
    for seed in range(seed_count):
        rng, trust = Random(seed), TIERED if seed % 4 == 0 else FOUR
        slots = {node: Slot(trust, node, 1) for node in trust.rules if node != "d"}
        sent = []
        for step in range(3_000):
            slot, is_timely = rng.choice(list(slots.values())), step > 120
            if is_timely:
                heard = [(node, statement) for node, other in slots.items() for statement in other.statements()]
            else:
                heard = [("d", lie(rng))] if not sent or rng.random() < 0.2 else rng.choices(sent[-12:], k=2)
            for node, statement in heard:
                slot.hear(node, statement)
            for timed in [one for one in slots.values() if one.has_quorum_at_ballot]:
                if step % 40 == 0 if is_timely else rng.random() < 0.03:
                    timed.move_to(timed.own.ballot[0] + 1)
            slot.nominate(slots, (b"a", b"b", b"c"), slot.node.encode())
            slot.advance()
            sent += [(slot.node, statement) for statement in slot.statements()]
            values = {one.commits.get(node) for node, one in slots.items()}
            if None not in values:
                break
        assert values in ({b"a"}, {b"b"}, {b"c"}), seed


def machine(node, records=()):
    return Design("scp").make(Settings(node=node, configuration=Configuration((1, 2, 3, 4))), records, Random(0))


@pytest.mark.parametrize("is_forged", [False, True])
def test_only_signed_statements_count_and_the_answer_survives_a_restart(is_forged):
    one, commit, effects = machine(1), state("x"), []
    for node in (2, 3):
        signature = machine(4 if is_forged else node).signer.sign(commit).signature
        effects += one.step(Received(4, Signed(commit, node, signature)), now=0)
    written = [record for effect in effects if isinstance(effect, Persist) for record in effect.records]
    for records in (written, one.recovery_records()):
        slots = machine(1, records).slots.values()
        assert [slot.voting.statements() for slot in slots] == ([] if is_forged else [[commit]])


def test_a_signed_offer_with_a_forged_request_is_ignored():
    offer = machine(2).signer.sign(Offer(1, (Signed(Request(1, (b"x",)), 3, b"forged"),)))
    assert not any(isinstance(effect, Persist) for effect in machine(1).step(Received(2, offer), now=0))


def test_a_certificate_needs_a_quorum():
    signatures = tuple((node, machine(node).signer.sign(state("x")).signature) for node in (2, 3, 4))
    assert machine(1).signer.is_certified(Certificate(state("x"), signatures))
    assert not machine(1).signer.is_certified(Certificate(state("x"), signatures[:2]))


@pytest.mark.slow
def test_the_search_finds_disjoint_quorums_exactly_if_there_are_any():
    """§4.1, compared with a list of all quorums."""
    rng, verdicts = Random(1), set()
    for _ in range(200):
        rules = {
            n: "{} of ({} {} {} of ({} {}))".format(
                rng.randint(1, 3), *(s := rng.sample("abcdef", 4))[:2], rng.randint(1, 2), *s[2:]
            )
            for n in "abcdef"
        }
        trust, liars = Trust(rules), frozenset(rng.sample("abcdef", rng.randrange(2)))
        subsets = [set(some) for count in range(1, 7) for some in combinations(trust.nodes - liars, count)]
        quorums = [some for some in subsets if all(trust.rules[node].is_met(some | liars) for node in some)]
        disjoint = [(one, other) for one in quorums for other in quorums if not one & other]
        assert TrustSearch(trust).split(liars) in (disjoint or [None])
        verdicts.add(bool(disjoint))
    assert verdicts == {False, True}


@pytest.mark.parametrize(
    "rule", ["", "a", "1 of (a", "1 of (a))", "0 of (a)", "2 of (a)", "1 of (b)", "1 of (a a)", "1 of (" * 5 + "a)))))"]
)
def test_a_malformed_rule_is_refused(rule):
    with pytest.raises(ConfigError):
        Trust({"a": rule})


EXAMPLE = (Path(__file__).parents[2] / "examples" / "trust.toml").read_text()


@pytest.mark.parametrize(
    ("text", "steps", "status", "words"),
    [
        (EXAMPLE, 9_999, 0, "liars tolerated: 1; (east north) can make"),
        (EXAMPLE.replace("3 of", "2 of"), 9_999, 1, "do not intersect"),
        (EXAMPLE, 1, 2, "raise --steps"),
    ],
    ids=range(3),
)
def test_trust_check_gives_a_verdict_and_a_witness(tmp_path, text, steps, status, words):
    (tmp_path / "trust.toml").write_text(text)
    result = CliRunner().invoke(app, ["lab", "trust", "check", str(tmp_path / "trust.toml"), "--steps", str(steps)])
    assert (result.exit_code, words in result.output) == (status, True), result.output
