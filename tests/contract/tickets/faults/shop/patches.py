"""Places inside the protocol at which a test can hold a process, and planted bugs."""

from common import reach

from quorate.services.tickets import Duty, TicketSource, relay, statements
from quorate.services.tickets.calls import QUEUE_LINE_MARK
from quorate.services.tickets.evidence import RunEvidence
from quorate.services.tickets.jobs import JobTicket
from quorate.services.tickets.offers import Offer


def answering(value):
    async def method(*_args, **_options):
        return value

    return method


def commit_jobs_alone(duty, rows, result, correct=Duty._commit_with_receipt):
    if duty.ticket_source:
        rows.commit()
    else:
        correct(duty, rows, result)


IS_JOB = f"left(line, 1) IN ('', '{QUEUE_LINE_MARK}')"
DROP_JOBS = f"WITH dropped AS (DELETE FROM quorate_tickets WHERE {IS_JOB} AND due_at <= now()) "
BUGS = {
    "the sweep drops tickets": (
        statements,
        "READ_DUE",
        DROP_JOBS + statements.READ_DUE.replace("%s", f"%s AND NOT {IS_JOB}"),
    ),
    "rows commit before their receipt": (Duty, "_commit_with_receipt", commit_jobs_alone),
    "a job that is offered again keeps its key": (Offer, "_forget_jobs", answering(None)),
    "a job does not need its ticket": (JobTicket, "check", answering(value=True)),
    "a run does not check its commits": (RunEvidence, "check", answering({})),
}


def plant(bug):
    owner, name, value = BUGS[bug]
    assert hasattr(owner, name)
    setattr(owner, name, value)


def followed_by(method, place):
    def call(duty, *args):
        result = method(duty, *args)
        reach(f"{'job' if duty.ticket_source else 'step'} {place}")
        return result

    return call


def add_places():
    relay._EXIT_S = 0  # what a producer has not offered at its end is left to the sweep
    relay._POLL_COUNT_MAX = 10**6  # the role `offer` also waits on a slow machine
    wake = TicketSource.wake
    make = Offer.make
    commit = Duty._commit_in_one_trip

    def held_wake(source, ticket_ids, *more):
        if ticket_ids:
            reach("before offer")
        wake(source, ticket_ids, *more)

    async def held_make(offer):
        fates = await make(offer)
        reach("after offer")
        return fates

    def held_commit(duty, rows, result):
        if duty.ticket_source and type(rows).__name__ == "DjangoRows":  # its receipt travels with COMMIT
            reach("job before commit")
        return commit(duty, rows, result)

    TicketSource.wake = held_wake
    Duty._commit_in_one_trip = held_commit
    Offer.make = held_make
    Duty._insert_receipt = followed_by(Duty._insert_receipt, "before commit")
    Duty._commit_with_receipt = followed_by(Duty._commit_with_receipt, "after commit")
