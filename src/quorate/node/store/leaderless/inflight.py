"""Jobs: commands of a leaderless keyspace in flight on one node; turns steps into requests and outcomes into replies.

All requests of one turn of the event loop form one `Batch`. The machine answers each by its token, in any order; once
all steps of a round have outcomes, the command continues. Replies are sent in order of completion: a caller that needs
the order of its calls restores it. Commands of one connection on the same key run one after another, as in a Redis
pipeline.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from quorate.base.common.caller import Caller
from quorate.base.common.options import Options
from quorate.base.common.reply import CommandError, Reply, ReplyError
from quorate.kernel.errors import OUTAGE_CODES, IndefiniteError, from_code
from quorate.node.store.command import find
from quorate.node.store.leaderless.listing import LISTINGS
from quorate.node.store.leaderless.refusals import refusal
from quorate.node.store.leaderless.session_tokens import Kept
from quorate.node.store.leaderless.steps import ENTRIES, Call, Entry, Outcome, Steps, Work, first_failure
from quorate.protocols.leaderless import Answered, Delete, Failed, Put, Request, Rule

_ATTEMPT_COUNT_MAX: Final = 4
# Maximum total size of the cells of one batch. A set of 10,000 members fills a batch and takes about 20 ms.
_TAKEN_BYTES_MAX: Final = 128 * 1024


@dataclass(eq=False, slots=True)
class Job:
    """One command in flight."""

    entry: Entry
    call: Call
    work: Work
    options: Options
    caller: Caller
    # The connection whose session is tracked here; None: the caller tracks its own.
    owner: Hashable | None
    began_at: int = 0
    steps: Steps = ()
    outcomes: list[Outcome] = field(default_factory=list)
    # Both for the current steps.
    left_count: int = 0
    has_failure: bool = False
    attempt_count: int = 0
    # Commands of the same connection that share a key and wait for this one; and how many this one waits for.
    followers: list["Job"] = field(default_factory=list)
    blocker_count: int = 0
    keys: list[bytes] = field(default_factory=list)


class Jobs:
    """All commands of one keyspace that a node coordinates.

    Args:
        name: of the keyspace, for error messages.
        rule: its conflict rule.
        cells: of the local replica.
        keeps_contexts: whether a connection's writes replace the values it has read (siblings).
        keeps_reads: whether a connection never reads an older state than it has already read.
        flush: called with each caller that got a reply, to flush it at the end of the turn.
        wake: called when there are new requests to take at the end of the turn.
    """

    def __init__(
        self,
        name: str,
        rule: Rule,
        cells: Mapping[bytes, bytes],
        *,
        keeps_contexts: bool,
        keeps_reads: bool,
        flush: Callable[[Caller], None],
        wake: Callable[[], None],
    ) -> None:
        self.name = name
        self.rule = rule
        self.cells = cells
        self.read_count = self.write_count = self.failed_count = self.in_doubt_count = 0
        self.reply_count = self.outage_count = 0
        # For metrics: a clock in ns, and what to call when a command ends.
        self.now: Callable[[], int] = lambda: 0
        self.on_ended: Callable[[bytes, bool, int], None] = lambda _name, _is_write, _span_ns: None
        # Begins one of `LISTINGS`, and passes its reply to a function.
        self.begin_listing: Callable[[list[bytes], Options, Callable[[Reply], None]], None] = (
            lambda args, _options, reply: reply(refusal(args[0], name))
        )
        # If set: the reply to all commands, or to all writes.
        self.refusal: ReplyError | None = None
        self.write_refusal: ReplyError | None = None
        self._keeps_contexts = keeps_contexts
        self._keeps_reads = keeps_reads
        self._kept = Kept()
        self._flush = flush
        self._wake = wake
        self._token = 0
        # Token → job and position of its step.
        self._waiting: dict[int, tuple[Job, int]] = {}
        self._requests: list[Request] = []
        # Connection → key → the last command in flight on it.
        self._in_flight: dict[Hashable, dict[bytes, Job]] = {}

    @property
    def pending_count(self) -> int:
        """The number of requests without an answer."""
        return len(self._waiting)

    @property
    def waiting_count(self) -> int:
        """The number of requests that have not been taken yet."""
        return len(self._requests)

    def take(self) -> tuple[Request, ...]:
        """Take waiting requests, oldest first: all of them, unless their cells are large."""
        count = size_bytes = 0
        for request in self._requests:
            count += 1
            size_bytes += len(self.cells.get(request.key, b""))
            if size_bytes > _TAKEN_BYTES_MAX:
                break
        taken, self._requests = self._requests[:count], self._requests[count:]
        return tuple(taken)

    # -- commands --------

    def execute(self, args: list[bytes], options: Options, caller: Caller, owner: Hashable | None = None) -> None:
        """Begin a command; the caller gets its reply now or later.

        Args:
            args: name in upper case first; keys without the keyspace's prefix.
            options: given with the command.
            caller: gets the reply.
            owner: the connection, if its session is tracked here.
        """
        entry = ENTRIES.get(args[0])
        refused = self._refuse(args, entry)
        if refused is not None:
            self._reply(caller, refused)
            return
        if entry is None:
            self.begin_listing(args, options, partial(self._reply, caller))
            return
        call = Call(args, self.rule, options.note)
        try:
            if not options.is_plain:
                _check_single(entry, args, options)
            job = Job(entry, call, entry.handler(call), options, caller, None if options.keyspace else owner)
        except CommandError as error:
            self._reply(caller, error.reply)
            return
        job.began_at = self.now()
        if entry.is_write:
            self.write_count += 1
        else:
            self.read_count += 1
        if job.owner is None or not self._must_wait(job, args):
            self._advance(job, None)

    def _must_wait(self, job: Job, args: list[bytes]) -> bool:
        """Queue a command behind those of its connection on the same keys; return whether it must wait."""
        job.keys = _keys_of(job.entry, args)
        mine = self._in_flight.get(job.owner)
        if mine is None:
            self._in_flight[job.owner] = dict.fromkeys(job.keys, job)
            return False
        for key in job.keys:
            before = mine.get(key)
            if before is not None and before is not job:
                before.followers.append(job)
                job.blocker_count += 1
            mine[key] = job
        return job.blocker_count > 0

    def _start_followers(self, job: Job) -> None:
        """Start the commands that waited only for this one."""
        mine = self._in_flight.get(job.owner)
        if mine is not None:
            for key in job.keys:
                if mine.get(key) is job:
                    del mine[key]
            if not mine:
                del self._in_flight[job.owner]
        followers, job.followers = job.followers, []
        for follower in followers:
            follower.blocker_count -= 1
            if not follower.blocker_count:
                self._advance(follower, None)

    def _refuse(self, args: list[bytes], entry: Entry | None) -> ReplyError | None:
        name = args[0]
        if entry is None and name not in LISTINGS:
            return refusal(name, self.name)
        spec = find(name)
        if spec is not None and not spec.accepts(len(args)):
            return spec.arity_error()
        if self.refusal is not None:
            return self.refusal
        return self.write_refusal if spec is not None and "denyoom" in spec.flags else None

    def _advance(self, job: Job, outcomes: Sequence[Outcome] | None) -> None:
        """Pass the outcomes to a command, then start its next steps or reply."""
        try:
            steps = next(job.work) if outcomes is None else job.work.send(outcomes)
        except StopIteration as done:
            self._finish(job, done.value)
            return
        except CommandError as error:
            self._end(job, error.reply)
            return
        job.steps = steps
        job.outcomes = [_PENDING] * len(steps)
        job.left_count = len(steps)
        job.has_failure = False
        for place in range(len(steps)):
            self._ask(job, place, job.options.at_least[0] if job.options.at_least else b"")

    def _ask(self, job: Job, place: int, at_least: bytes) -> None:
        step, options = job.steps[place], job.options
        self._token += 1
        self._waiting[self._token] = (job, place)
        change = step.change
        context = options.context or step.context
        if change is None:
            level = step.level or options.level or options.read_level
            if step.is_optional:
                at_least = b""
            elif self._keeps_reads and not at_least and job.owner is not None:
                at_least = self._kept.at_least(job.owner, step.key)
        else:
            level, at_least = step.level or options.level or options.write_level, b""
            if self._keeps_contexts and not context and job.owner is not None and isinstance(change, Put | Delete):
                context = self._kept.context(job.owner, step.key)
        if not self._requests:
            self._wake()
        self._requests.append(Request(self._token, step.key, change, level, context, at_least, options.timeout))

    # -- outcomes --------

    def answered(self, output: Answered) -> None:
        """Handle a successful request."""
        found = self._waiting.pop(output.token, None)
        if found is None:
            return
        job, place = found
        step = job.steps[place]
        if len(job.options.at_least) > 1 and step.change is None and not step.is_optional:
            missing = next((one for one in job.options.at_least if not self.rule.includes(output.cell, one)), None)
            if missing is not None:
                self._ask_again(job, place, missing)
                return
        if (
            job.owner is not None
            and output.cell
            and not step.is_optional
            and (self._keeps_contexts or self._keeps_reads)
        ):
            # The connection's next write must not replace a sibling that it has not read.
            is_known = len(self.rule.seen(output.cell).values) <= 1
            self._kept.note(job.owner, step.key, self.rule.token(output.cell), is_known=is_known)
        self._take(job, place, Outcome(output.cell))

    def _ask_again(self, job: Job, place: int, missing: bytes) -> None:
        """Read again, requiring the token that the answer did not include."""
        job.attempt_count += 1
        if job.attempt_count < _ATTEMPT_COUNT_MAX:
            self._ask(job, place, missing)
            return
        sentence = "no replica that answered is recent enough for this session"
        self._take(job, place, Outcome(error=ReplyError("STALE", sentence)))

    def failed(self, output: Failed) -> None:
        """Handle a failed request."""
        found = self._waiting.pop(output.token, None)
        if found is None:
            return
        job, place = found
        is_in_doubt = output.happened == "maybe"
        if not job.steps[place].is_optional:
            self.failed_count += 1
            self.in_doubt_count += is_in_doubt
        error = ReplyError(_code_of(output.code, is_in_doubt=is_in_doubt), output.sentence)
        self._take(job, place, Outcome(error=error, is_in_doubt=is_in_doubt))

    def _take(self, job: Job, place: int, outcome: Outcome) -> None:
        job.outcomes[place] = outcome
        if outcome.error is not None:
            job.has_failure = True
        job.left_count -= 1
        if job.left_count:
            return
        error = first_failure(job.outcomes, job.steps) if job.has_failure else None
        if error is not None:
            job.work.close()
            self._end(job, error)
        else:
            self._advance(job, job.outcomes)

    def _finish(self, job: Job, reply: Reply) -> None:
        if job.options.wants_token:
            cell = job.outcomes[-1].cell if job.outcomes else b""
            notes = list(self.rule.seen(cell).notes) if cell else []
            reply = [reply, self.rule.token(cell) if cell else b"", list(notes)]
        self._end(job, reply)

    def _end(self, job: Job, reply: Reply) -> None:
        self.on_ended(job.call.args[0], job.entry.is_write, self.now() - job.began_at)
        self._reply(job.caller, reply)
        if job.keys:
            self._start_followers(job)

    def _reply(self, caller: Caller, reply: Reply) -> None:
        self.reply_count += 1
        self.outage_count += isinstance(reply, ReplyError) and reply.code in OUTAGE_CODES
        caller.complete(reply)
        self._flush(caller)

    def end_all(self) -> None:
        """Fail all commands in flight because the node stops. Writes that were already sent are in doubt."""
        waiting, self._waiting = self._waiting, {}
        unsent = {request.token: None for request in self._requests}
        self._requests = []
        ended: dict[Job, bool] = {}
        for token, (job, place) in waiting.items():
            is_in_doubt = job.steps[place].change is not None and token not in unsent
            ended[job] = ended.get(job, False) or is_in_doubt
        self._in_flight.clear()
        for job in list(ended):
            self._end_followers(job, ended)
        for job, is_in_doubt in ended.items():
            code = "STOPPED" if is_in_doubt else "UNREACHABLE"
            text = "it may have happened" if is_in_doubt else "nothing was done"
            self._reply(job.caller, ReplyError(code, f"the node stopped while the request was in flight; {text}"))

    def _end_followers(self, job: Job, ended: dict[Job, bool]) -> None:
        """Add all commands that wait behind a job to `ended`: they have not begun."""
        for follower in job.followers:
            if follower not in ended:
                ended[follower] = False
                self._end_followers(follower, ended)


_PENDING: Final = Outcome()


def _keys_of(entry: Entry, args: list[bytes]) -> list[bytes]:
    first, last, step = entry.keys
    last = last if last >= 0 else len(args) + last
    return args[first : last + 1 : step]


def _check_single(entry: Entry, args: list[bytes], options: Options) -> None:
    """Raise CommandError if options for a single key are given with a command on several keys."""
    needs_one = options.context or options.at_least or options.wants_token
    if needs_one and len(_keys_of(entry, args)) != 1:
        raise CommandError("ERR", "CONTEXT, ATLEAST and TOKEN need a command with exactly one key")


def _code_of(code: str, *, is_in_doubt: bool) -> str:
    """Return the error code, corrected if it contradicts whether the request may have been applied."""
    is_indefinite = isinstance(from_code(code, ""), IndefiniteError)
    if is_in_doubt:
        return code if is_indefinite else "TIMEDOUT"
    return "UNREACHABLE" if is_indefinite else code
