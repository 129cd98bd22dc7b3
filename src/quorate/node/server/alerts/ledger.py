"""Decides which messages are due. It does no I/O.

All problems of one alert share their messages. One is due when a new kind of problem has lasted for the wait of its
alert, and another when all that were told have been absent for a while. A kind is the first words of a text without its
numbers, so a count or a cause that changes is not told again. But its node and its effect on the site belong to it: a
second disk that fills, or a second lost peer after which no failure is tolerated, is worse than what was told.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from quorate.base.common.backend import Problem
from quorate.base.common.problems import meaning_of

END_WAIT_S: Final = 60
_KIND_WORD_COUNT: Final = 5
# The same kind on several nodes counts once, so that one fault of all nodes hides no other.
_KIND_COUNT_MAX: Final = 5
_NODE: Final = re.compile(r"^node \d+: ")


class Message(NamedTuple):
    """Tells that the problems of an alert have begun, or have ended."""

    # Empty for the problems that have no rule.
    alert: str
    problems: list[Problem]
    is_over: bool = False


def kind_of(problem: Problem) -> str:
    """Return what stays the same while a problem lasts."""
    text = _NODE.sub("", problem.text)
    words = " ".join(re.findall(r"[^\W\d]+", text)[:_KIND_WORD_COUNT])
    return f"{problem.text.removesuffix(text)}{words}; {problem.effect}"


class Ledger:
    """The problems that one node sees, and those that it has told.

    Args:
        open_: The `open` of the previous process.
    """

    def __init__(self, open_: Mapping[str, list[Problem]], now_s: float) -> None:
        # By alert: the problems that this node has told, and whose end it must tell.
        self.open = dict(open_)
        self._present: dict[str, list[Problem]] = {}
        self._since_s: dict[tuple[str, str], float] = {}
        self._seen_s = dict.fromkeys(self.open, now_s)

    @property
    def told(self) -> dict[str, list[str]]:
        """The kinds of `open`."""
        return {alert: sorted(set(map(kind_of, problems))) for alert, problems in self.open.items()}

    def look(self, problems: Iterable[Problem], now_s: float) -> None:
        """Take the present list."""
        self._present, since_s = {}, {}
        for problem in problems:
            if not problem.is_note:
                self._present.setdefault(problem.alert, []).append(problem)
                key = problem.alert, kind_of(problem)
                since_s[key] = self._since_s.get(key, now_s)
                self._seen_s[problem.alert] = now_s
        self._since_s = since_s

    def beginnings(self, now_s: float, told_by_peers: Sequence[Mapping[str, list[str]]]) -> Iterator[Message]:
        """Yield the messages about problems that no node has told."""
        for alert, problems in self._present.items():
            known = {kind for told in (self.told, *told_by_peers) for kind in told.get(alert, ())}
            lasting = [one for one in problems if now_s - self._since_s[alert, kind_of(one)] >= meaning_of(one).wait_s]
            has_room = len({_NODE.sub("", kind) for kind in known}) < _KIND_COUNT_MAX
            if has_room and any(kind_of(problem) not in known for problem in lasting):
                yield Message(alert, problems)

    def ends(self, now_s: float) -> Iterator[Message]:
        """Yield the messages about problems that this node has told, and that are gone."""
        for alert, problems in self.open.items():
            if now_s - self._seen_s[alert] >= END_WAIT_S:
                yield Message(alert, problems, is_over=True)

    def note_delivery(self, message: Message) -> None:
        """Record that the receiver has accepted a message."""
        if message.is_over:
            del self.open[message.alert]
            return
        kinds = set(map(kind_of, message.problems))
        earlier = [problem for problem in self.open.get(message.alert, ()) if kind_of(problem) not in kinds]
        self.open[message.alert] = [*earlier, *message.problems]
