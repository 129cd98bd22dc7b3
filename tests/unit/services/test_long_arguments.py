"""An agent passes its whole conversation to each step."""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.services import argument_digests
from quorate.services.argument_digests import DigestMemory, digest_of
from quorate.services.workflows.arguments import copied


@dataclass
class Message:
    role: str
    content: str


def plain(role, content):
    return f"{role}: {content}"


def with_blocks(role, content):
    return {"role": role, "content": [{"type": "text", "text": content}]}


@pytest.mark.parametrize("make", [dict, Message, plain, with_blocks])
def test_the_digest_of_a_longer_conversation_reads_only_the_new_messages(make, monkeypatch):
    messages, memory = [make(role="user", content=f"words {number}") for number in range(50)], DigestMemory()
    digest_of(messages, memory=memory)
    messages.append(make(role="user", content="new words"))
    expected, hashed, encoded = digest_of(messages), [], argument_digests._encoded
    monkeypatch.setattr(argument_digests, "_encoded", lambda texts: hashed.extend(texts) or encoded(texts))
    assert digest_of(messages, memory=memory) == expected
    assert ["new words" in text for text in hashed if "words" in text] == [True]


@given(
    st.lists(
        st.tuples(
            st.integers(0, 25),
            st.lists(
                st.sampled_from(
                    [
                        "a",
                        "'a'",
                        "0x1",
                        1,
                        1.0,
                        ("a",),
                        None,
                        {"a": ["a"]},
                        {"a": ("a",)},
                        {"a": {"a": 1}},
                        {"a": ["a", 1]},
                    ]
                )
            ),
        )
    )
)
def test_the_memory_changes_no_digest_of_a_list_that_grows_or_is_edited(edits):
    parts, memory = ["a"] * 20, DigestMemory()
    for start, new in edits:
        parts[start : start + 1] = new
        assert digest_of(parts, tuple(parts), memory=memory) == digest_of(parts, tuple(parts))


def test_the_memory_follows_a_message_that_changes():
    message, memory = {"role": "user", "content": "a"}, DigestMemory()
    before = digest_of([message], memory=memory)
    message["content"] = "b"
    assert digest_of([message], memory=memory) == digest_of([message]) != before


def test_a_copy_of_messages_shares_nothing_mutable_and_keeps_repetitions():
    flat, nested = {"role": "user"}, {"calls": []}
    ((copy,), _) = copied(([flat, nested, flat],), {})
    assert copy == [flat, nested, flat]
    assert copy[0] is copy[2] is not flat
    assert copy[1]["calls"] is not nested["calls"]


def test_a_copy_keeps_cycles_and_what_objects_share_with_lists():
    shared = [1]
    shared.append(shared)
    ((copy, message), named) = copied((shared, Message("user", shared)), {"again": {"of": shared}})
    assert copy is copy[1] is message.content is named["again"]["of"] is not shared
