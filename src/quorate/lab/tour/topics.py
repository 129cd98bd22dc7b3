"""Loads the topics and runs their commands."""

import contextlib
import difflib
import io
import shlex
from collections.abc import Callable
from importlib import resources

import msgspec
from rich.text import Text

from quorate.kernel.errors import UsageError

# The exit status of a command after Ctrl-C.
_INTERRUPTED = 130


class Topic(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One stop of the tour."""

    title: str
    sentence: str
    # The words after "quorate", and the exit status that they must give: 1 for a counterexample.
    command: str
    status: int = 0
    note: str = ""
    cure: str = ""
    # Where the product uses it; or `similar`, if the product only has something like it.
    used: str = ""
    similar: str = ""
    # A file below docs/.
    page: str
    reading: str

    @property
    def remarks(self) -> dict[str, str]:
        """What follows the picture, by label."""
        texts = {"Notice": self.note, "Cure": self.cure, "In Quorate": self.used, "Only similar": self.similar}
        return {label: text for label, text in texts.items() if text} | {"Read": f"docs/{self.page}; {self.reading}"}


class Chapter(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Topics by name, in the order of the tour."""

    title: str
    topics: dict[str, Topic]


def select(name: str) -> dict[str, Chapter]:
    """Return "all" chapters, one chapter, or one that is reduced to a topic; raise UsageError for other names."""
    text = resources.files(__package__).joinpath("topics.toml").read_bytes()
    chapters = msgspec.toml.decode(text, type=dict[str, Chapter])
    choices = {"all": chapters}
    for key, chapter in chapters.items():
        choices[key] = {key: chapter}
        choices |= {word: {key: Chapter(chapter.title, {word: topic})} for word, topic in chapter.topics.items()}
    if name.lower() not in choices:
        hint = "".join(f"did you mean {word!r}? " for word in difflib.get_close_matches(name.lower(), choices, 1))
        raise UsageError(f"the tour has no chapter or topic {name!r}; {hint}`quorate lab tour` lists all")
    return choices[name.lower()]


class Runner:
    """Runs each command once, through a function that takes its words, prints, and returns the exit status."""

    def __init__(self, execute: Callable[[list[str]], int | None]) -> None:
        self._execute = execute
        self._outputs: dict[str, str] = {}

    def output(self, topic: Topic) -> str:
        """Return what the command of a topic prints, without colours."""
        if topic.command not in self._outputs:
            with contextlib.redirect_stdout(io.StringIO()) as printed:
                status = self._execute(shlex.split(topic.command)) or 0
            if status == _INTERRUPTED:
                raise KeyboardInterrupt
            assert status == topic.status, f"quorate {topic.command} exits with {topic.status}, got {status}"
            self._outputs[topic.command] = Text.from_ansi(printed.getvalue()).plain.rstrip()
        return self._outputs[topic.command]
