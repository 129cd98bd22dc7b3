"""Run a job in the current process, and encode its answer."""

import importlib
import traceback

import msgspec

from quorate.kernel.annotations import hint_of, signature_of
from quorate.kernel.errors import QuorateError
from quorate.lab.jobs.code import code_hash
from quorate.lab.jobs.job import Job


class Returned(msgspec.Struct, frozen=True, tag="returned"):
    """The function returned: its result as JSON."""

    result: msgspec.Raw


class Raised(msgspec.Struct, frozen=True, tag="raised"):
    """The function raised an error, and would again: the message of a Quorate error, otherwise the traceback."""

    sentence: str


class Lost(msgspec.Struct, frozen=True, tag="lost"):
    """The process ended without an answer. The job may be retried."""

    sentence: str


class Refused(msgspec.Struct, frozen=True, tag="refused"):
    """The worker cannot run any job of this campaign. The campaign must stop."""

    sentence: str


Answer = Returned | Raised | Lost | Refused


def perform(job: Job) -> Answer:
    """Run a job in this process. Errors of the job are returned, not raised."""
    try:
        here = code_hash(job.task)
    except Exception as cause:  # noqa: BLE001  # the search for a missing package may raise any error
        return Refused(f"a worker cannot find the code of {job.task}: {cause}")
    if here != job.code:
        return Refused(
            f"a worker has different code ({here[:8]}) than this process ({job.code[:8]}): "
            "install the same versions of Quorate and Python on all machines"
        )
    module, _, name = job.task.partition(":")
    try:
        function = getattr(importlib.import_module(module), name)
        first, *others = signature_of(function).parameters.values()
        kind = hint_of(function, first.name)
        seeds = [one for one in others if one.kind is one.POSITIONAL_OR_KEYWORD]
        configuration = msgspec.json.decode(job.configuration, type=kind)
        result = function(configuration, *(job.first_seed, job.seed_count)[: len(seeds)])
        return Returned(msgspec.Raw(msgspec.json.encode(result)))
    except QuorateError as cause:
        return Raised(f"{cause.code.lower()}: {cause}")
    except Exception, SystemExit:  # noqa: BLE001  # every error is an answer
        return Raised(traceback.format_exc())


def encode_answer(answer: Answer) -> bytes:
    """Return an answer as bytes."""
    return msgspec.json.encode(answer)


def decode_answer(data: bytes) -> Answer:
    """Decode an answer; raise msgspec.DecodeError if the data is invalid."""
    answer: Answer = msgspec.json.decode(data, type=Answer)
    return answer
