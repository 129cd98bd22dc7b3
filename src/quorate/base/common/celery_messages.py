"""The payload of a job that carries a message of Celery. It is JSON, and begins with what people look for."""

from typing import Final

import msgspec

from quorate.base.common.queue_messages import parts_prefix

QUEUE_INFIX: Final = ":celery:"
"""In the name of a queue, between the project and the name that Celery uses."""


class CeleryMessage(msgspec.Struct, tag_field="celery", tag=1, frozen=True):
    """A message for one queue. The tag is the number of the format."""

    # The name, the id and a short form of the arguments. All are empty if the message is not a task.
    task: str
    id: str
    arguments: str
    # Identifies the message in its queue. It is also the key of its job, the id of its ticket and the key of its
    # receipt.
    key: str
    # The message as Kombu's virtual transports store it. Kombu's JSON is not always valid, so this is a string.
    content: str


decode_celery_message: Final = msgspec.json.Decoder(CeleryMessage).decode
"""Raises `msgspec.DecodeError` for any other payload."""


def restore_time_key(queue: bytes) -> bytes:
    """Return the key that has the time of the last restore of a queue, in seconds since 1970."""
    return parts_prefix(queue) + b"restored"
