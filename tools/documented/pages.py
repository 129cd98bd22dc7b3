"""Selects the lines that the manual shows.

A name counts as shown if it is a word in code on a page of its subject, or if the API's reference lists it. So a record
errs towards too much: it has all positional parameters of a function, and the members of a class that the manual uses
without naming it.
"""

import re
import subprocess
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from tools.api_reference import MODULES
from tools.documented.lines import PROTOCOLS, subject_of

# These count on pages that name their module, and in this folder of the docs. All other packages count on every page.
FOLDERS = {"sql": "sql", "sim": "testing", "races": "testing", "check": "lab", "lab": "lab"}
FOLDERS |= dict.fromkeys(("kernel", "clocks", "crdt", "sketches", "placement", "resilience"), "")
# These modules have no `__all__`, or export such names for other packages of ours.
INTERNAL = re.compile(
    r"python quorate\.(crdt\.laws\.[AS]|services\.objects\.(downloads|encode_large|OBJECT_NAME_BYTES_MAX))\b"
)
# An option of this many commands, such as --at, is described once for all of them. So is each variable.
COMMON_OPTION_COUNT = 20
# The docs show only an ENGINE, a URL or a command for these.
LOADED_BY_FRAMEWORKS = ("DatabaseWrapper", "Backend", "QuorateFileSystem", "__main__")


class Page(NamedTuple):
    folder: str
    text: str
    code: str
    words: frozenset[str]


def read_pages(root: Path) -> list[Page]:
    names = subprocess.check_output(
        ["git", "ls-files", "README.md", "docs/*.md", "examples"], cwd=root, text=True
    ).split()
    pages = []
    for name in names:
        if not name.startswith(("docs/older/", "docs/decisions/", "docs/contributing/")):
            text = (root / name).read_text(encoding="utf-8")
            code = "\n".join(re.findall(r"```.*?```|`[^`]+`", text, re.DOTALL)) if name.endswith(".md") else text
            words = {word for pattern in (r"\w+", r"[\w-]+", r"QUORATE\.\w+") for word in re.findall(pattern, code)}
            pages.append(Page(Path(name).parent.name, text, code, frozenset(words)))
    return pages


def showing(word: str, pages: Iterable[Page]) -> list[Page]:
    return [page for page in pages if word in page.words]


def shown_python(line: str, pages: list[Page]) -> str | None:
    """Return the line without the keywords that no page shows, or None if the name itself is not shown."""
    name, parameters, ending = re.fullmatch(r"(?:client )?python ([\w.]+)(?:\((.*)\))?(.*)", line).groups()
    *path, word = name.split(".")
    if (package := [*path, word, ""][1]) in FOLDERS:
        pages = [page for page in pages if page.folder == FOLDERS[package] or f"quorate.{package}" in page.text]
        if path[-1][0].isupper() and not any(re.search(rf"(?i)\b{path[-1]}s?\b", page.text) for page in pages):
            return None
    elif "result" in path and not showing(path[path.index("result") - 1], pages):
        return None
    if word in PROTOCOLS or word in LOADED_BY_FRAMEWORKS:
        return line.partition("(")[0]
    if ending.startswith(" is a ") and not showing(ending.split()[-1], pages):
        return None
    if not (pages := showing(word, pages)):
        return None
    if parameters is None:
        return line
    if word[0].isupper() and not any(f"{word}(" in page.code for page in pages):
        return line.partition("(")[0]
    kept, are_keywords = [], False
    for parameter in parameters.split(", "):
        if not (are_keywords and parameter.endswith("=")) or showing(parameter.removesuffix("="), pages):
            kept.append(parameter)
        are_keywords |= parameter.startswith("*")
    return f"python {name}({', '.join(kept).removesuffix('*').removesuffix(', ')}){ending}"


def is_command_shown(line: str, pages: list[Page], common: set[str]) -> bool:
    command, option = re.fullmatch(r"cli quorate ?(.*?)(?: ?(?:reads |(?=#)|(?<= )(?=-))(\S+))?", line).groups()
    words = command.split()
    own = [page for page in pages if page.words.issuperset(words[-2:])]
    return bool(own) and (not option or option[0] == "#" or bool(showing(option, pages if option in common else own)))


def is_shown(line: str, pages: list[Page], common: set[str]) -> bool:
    kind, _, rest = line.partition(" ")
    if kind == "cli":
        return is_command_shown(line, pages, common)
    if kind == "http":
        return any(rest.rstrip("/") in page.code for page in pages)
    if kind == "redis":
        return bool(showing(rest, pages))
    if kind == "json":
        pages = showing("--json", pages)
    word = re.split(r"[ .]", re.sub(r"=.*| quorate://.*", "", rest))[-1]
    return line == "config file" or "entry " in line or bool(showing(word, pages))


def listed_python(line: str, modules: set[str]) -> str | None:
    """Return the line if the reference describes it, or only its name if a module without such a page exports it."""
    name = subject_of(line).split()[1]
    module = max((module for module in modules if name.startswith(f"{module}.")), key=len, default="")
    if module and module.removeprefix("quorate") in MODULES:
        return line
    return f"python {name}" if module == name.rpartition(".")[0] else None


def documented(lines: set[str], pages: list[Page], modules: set[str]) -> set[str]:
    counts = Counter(line.split()[-1] for line in lines if line.startswith("cli "))
    common = {option for option, count in counts.items() if count >= COMMON_OPTION_COUNT or option.isupper()}
    found = set()
    for line in lines:
        if INTERNAL.match(line) or line.startswith("requires "):
            continue
        if line.startswith(("python ", "client python ")):
            public = line.replace("(_beside=)", "()")
            listed = listed_python(public, modules) if line.startswith("python ") else None
            found.add(listed if listed == public else shown_python(public, pages) or listed)
        elif is_shown(line, pages, common):
            found.add(line)
    required = {line for line in lines if line.startswith("requires ") and subject_of(line) in found}
    return (found | required) - {None}
