"""`python -m quorate.celery FROM TO QUEUE…` moves the waiting messages of Celery to another broker.

Each message is removed only after the other broker has it. Stop the workers of the first broker before.
"""

import argparse
import sys
from typing import Any, Final

import kombu
from kombu.exceptions import OperationalError
from kombu.utils import json

from quorate.base.common.celery_messages import decode_celery_message
from quorate.celery.broker import Broker
from quorate.celery.channel import PUBLICATION_ID
from quorate.celery.deliveries import record_key
from quorate.celery.headers import read_content
from quorate.celery.revocations import revocable_of
from quorate.celery.transport import Transport
from quorate.kernel.errors import QuorateError

# `expiration` would begin again; the header `expires` still applies.
_LEFT_OUT: Final = ("body_encoding", "delivery_tag", "delivery_info", "expiration", "application_headers")


def _publish(producer: Any, queue: str, message: Any) -> None:
    """Publish a received message again. Kombu has decompressed its body."""
    properties = {name: value for name, value in message.properties.items() if name not in _LEFT_OUT}
    properties |= {"content_type": message.content_type, "content_encoding": message.content_encoding}
    headers = {name: value for name, value in message.headers.items() if name not in ("compression", "redelivered")}
    # AMQP numbers its deliveries from 1 on each connection. Other tags identify a message, also in a second run.
    if isinstance(producer.connection.transport, Transport) and isinstance(message.delivery_tag, str):
        properties[PUBLICATION_ID] = message.delivery_tag
    producer.publish(message.body, exchange="", routing_key=queue, headers=headers, **properties)


def _move_in(source: Any, producer: Any, queue: str) -> int:
    count = 0
    while (message := source.default_channel.basic_get(queue, no_ack=False)) is not None:
        _publish(producer, queue, message)
        message.ack()
        count += 1
    return count


def _move_out(source: Any, producer: Any, queue: str) -> int:
    """Read the jobs without taking them, because no consumer gets a delayed one."""
    broker: Broker = source.transport.broker
    stored = broker.queue(queue)
    count = 0
    for jobs in broker.waiting_pages(queue):
        for job in jobs:
            message = decode_celery_message(broker.run(stored.payloads.load(job.payload, f"job {job.id}")))
            if job.attempt_count and broker.db.get(record_key(stored.key, message.key)) is not None:
                continue  # it has started on a worker that was lost, and must not run again
            if any(broker.run(broker.revocations.find([revocable_of(message.id, read_content(message.content))]))):
                broker.cancel(queue, [job])  # the workers of the other broker would not know that it is revoked
                continue
            _publish(producer, queue, source.default_channel.message_to_python(json.loads(message.content)))
            count += broker.cancel(queue, [job])
    return count


def main() -> None:
    """Move the messages, and print their numbers."""
    parser = argparse.ArgumentParser(prog="python -m quorate.celery", description="Move waiting messages of Celery.")
    parser.add_argument("source", metavar="FROM", help="the URL of the broker that has the messages")
    parser.add_argument("target", metavar="TO", help="the URL of the broker that gets them")
    parser.add_argument("queues", metavar="QUEUE", nargs="+", help="as Celery calls it; its default is `celery`")
    given = parser.parse_args()
    if given.source == given.target:
        parser.error("FROM and TO are the same broker")
    try:
        _move(given.source, given.target, given.queues)
    except (QuorateError, OperationalError, OSError) as cause:
        sys.exit(f"error: {cause}\nNo message is lost. Repair that, and run this command again.")


def _move(source_url: str, target_url: str, queues: list[str]) -> None:
    confirmed = {"confirm_publish": True}
    with kombu.Connection(source_url) as source, kombu.Connection(target_url, transport_options=confirmed) as target:
        source.connect()
        target.connect()
        move = _move_out if isinstance(source.transport, Transport) else _move_in
        for queue in queues:
            if target.transport.driver_type == "amqp":  # which drops the messages for a queue that does not exist
                target.default_channel.queue_declare(queue, passive=True)
            sys.stdout.write(f"{queue}: {move(source, target.Producer(), queue)} moved\n")


if __name__ == "__main__":
    main()
