"""An agent passes its whole conversation to each step."""

from dataclasses import dataclass

import pytest

from quorate.services import argument_digests
from quorate.services.argument_digests import digest_of
from quorate.services.workflows.arguments import copied


@dataclass
class Message:
    role: str
    content: str


@pytest.mark.parametrize("make", [dict, Message])
def test_the_digest_of_a_longer_conversation_reads_only_the_new_messages(make, monkeypatch):
    messages, memory = [make(role="user", content=f"text {number}") for number in range(50)], {}
    digest_of(messages, memory=memory)
    messages.append(make(role="user", content="new text"))
    expected, hashed, hash_texts = digest_of(messages), [], argument_digests.hash_texts
    monkeypatch.setattr(argument_digests, "hash_texts", lambda texts: hashed.extend(texts) or hash_texts(texts))
    assert digest_of(messages, memory=memory) == expected
    assert [text for text in hashed if "text" in text] == ["'new text'"]


def test_the_memory_follows_a_message_that_changes():
    message, memory = {"role": "user", "content": "a"}, {}
    before = digest_of([message], memory=memory)
    message["content"] = "b"
    assert digest_of([message], memory=memory) == digest_of([message]) != before


def test_a_copy_of_messages_shares_nothing_mutable_and_keeps_repetitions():
    flat, nested = {"role": "user"}, {"calls": []}
    ((copy,), _) = copied(([flat, nested, flat],), {})
    assert copy == [flat, nested, flat]
    assert copy[0] is copy[2] is not flat
    assert copy[1]["calls"] is not nested["calls"]
