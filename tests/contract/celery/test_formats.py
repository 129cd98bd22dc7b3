"""Messages and receipts of format 1 stay readable."""

from quorate.base.common.celery_messages import decode_celery_message
from quorate.celery import receipts
from quorate.celery.broker import Outgoing

MESSAGE = b'{"celery":1,"task":"shop.mail","id":"7","arguments":"(1,)","key":"k","content":"{}"}'
RECEIPT = (
    b"\x85\xa6celery\x01\xaaattempt_id\xa1a\xachas_returned\xc3\xa6result\x93\xb0application/json\xa5utf-8\xc4\x03[1]"
    b"\xaasuccessors\x91\x82\xa5queue\xa1q\xa7message\x86\xa6celery\x01\xa4task\xa9shop.mail\xa2id\xa17"
    b"\xa9arguments\xa4(1,)\xa3key\xa1k\xa7content\xa2{}"
)


def test_a_receipt_has_its_result_and_its_successors():
    outcome = receipts._decode_outcome(RECEIPT)

    assert receipts._decode_result(outcome.result) == [1]
    assert outcome.successors == [Outgoing("q", decode_celery_message(MESSAGE))]
