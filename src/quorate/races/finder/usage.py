"""Notes which code and files of the project each search has used, in all of its runs.

A branch that only a race reaches, such as the handler of an `IntegrityError`, is in no recording of the suite. So the
second process itself notes the functions: it compiles each module of the project with a marker at the start of each
function. A profiler would slow down the libraries too. The markers append to a file, which the forked runs share.

A verdict depends on:

- each function that has run for its test or its search, and each function that those call by name;
- each function that has run during an import or a fixture of the session, since those leave state behind;
- the rest of each module of the project that is loaded, and the names of the modules beside it;
- the whole of each module without markers, such as a conftest; of each other file that was read; and of the file of its
  test, with the files of tests that this imports. Of the other files of tests only `Outline.effects` counts.
"""

import ast
import builtins
import contextlib
import importlib.machinery
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, TypeAlias

import msgspec

from quorate.races.finder.clients import wrap
from quorate.races.finder.outlines import MARKER, Function, Outline, add_markers, digest_of, outline_of
from quorate.sim.own_code import is_own_code

# The process notes its usage if the folder of its plan has this file.
USAGE_FILE: Final = "usage"
_NOT_DATA: Final = (".py", ".pyc", ".log")
_CACHE_FOLDERS: Final = (".git", ".pytest_cache", ".hypothesis", "__pycache__")


class Need(msgspec.Struct, omit_defaults=True):
    """What a verdict depends on in one file or folder."""

    # See `content_digest`. If it is the same, nothing else must be compared.
    digest: str
    # The field of its `Outline` that must be the same, with its value; or "whole".
    part: Literal["whole", "skeleton", "effects"] = "whole"
    part_digest: str = ""
    functions: dict[str, Function] = {}


# By the path from the working directory.
Needs: TypeAlias = dict[str, Need]


class Usage(NamedTuple):
    """What one verdict depends on. Many verdicts have the same first part."""

    common: Needs
    own: Needs


def content_digest(path: str) -> str:
    """Return the digest of a file, or of the names of the modules in a folder, without tests; "" if there is none."""
    try:
        if not os.path.isdir(path):
            return digest_of(Path(path).read_bytes())
        names = [name for name in os.listdir(path) if not name.startswith("test") and not name.endswith("_test.py")]
    except OSError:
        return ""
    modules = [name for name in names if name.endswith(".py") or os.path.exists(f"{path}/{name}/__init__.py")]
    return digest_of(" ".join(sorted(modules)))


class UsageLog:
    """See the module. Creating it installs the hooks."""

    def __init__(self, path: Path) -> None:
        self._root = os.getcwd()
        self._reader = path.open("rb")
        self._noted: set[str] = set()
        self._note = _appender(path, self._noted)
        self._outlines: dict[str, Outline] = {}
        self._digests: dict[str, str] = {}
        # By the kind of line: the absolute paths of the modules with markers, and of the files read and written.
        self._paths: defaultdict[str, set[str]] = defaultdict(set)
        # Each function is its path and its name.
        self._common: set[tuple[str, str]] = set()
        self._own: set[tuple[str, str]] = set()
        # How many imports and fixtures of the session are running. The start of the process counts as one.
        self._depth = 1
        setattr(builtins, MARKER, self._note)
        wrap(importlib.machinery.SourceFileLoader, "get_code", self._compile)
        wrap(importlib.machinery.SourceFileLoader, "exec_module", self._execute)
        sys.addaudithook(self._on_audit)

    # -- in any process --------

    def _compile(self, real: Any, loader: Any, name: str) -> Any:
        if not is_own_code(loader.path):
            return real(loader, name)
        path = os.path.abspath(loader.path)
        source = loader.get_data(path)
        tree = ast.parse(source, loader.path)
        self._digests[path], self._outlines[path] = digest_of(source), outline_of(source, tree)
        self._note(f"module\t{path}")
        add_markers(tree, f"function\t{path}\t")
        return compile(tree, loader.path, "exec", dont_inherit=True)

    def _execute(self, real: Any, loader: Any, module: object) -> None:
        with self.for_all_tests() if is_own_code(loader.path) else contextlib.nullcontext():
            real(loader, module)

    def _on_audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "open" and isinstance(args[0], str | os.PathLike) and isinstance(name := os.fspath(args[0]), str):
            path = os.path.abspath(name)
            if path.startswith(f"{self._root}{os.sep}") and not path.endswith(_NOT_DATA) and "\n" not in path:
                self._note(f"{'written' if args[2] & os.O_ACCMODE else 'read'}\t{path}")

    @contextlib.contextmanager
    def for_all_tests(self) -> Iterator[None]:
        """Surround code whose effects stay for the later tests."""
        self._mark("enter")
        try:
            yield
        finally:
            self._mark("leave")

    def _mark(self, line: str) -> None:
        self._noted.clear()
        self._note(line)

    # -- in the second process itself --------

    def begin_test(self) -> None:
        """Forget the functions of the previous test."""
        self._read_lines()
        self._own.clear()
        self._noted.clear()
        self._depth = 0

    def _read_lines(self) -> None:
        for line in self._reader.read().decode(errors="surrogateescape").splitlines():
            kind, _, rest = line.partition("\t")
            if kind == "function":
                path, _, name = rest.rpartition("\t")
                (self._common if self._depth > 0 else self._own).add((path, name))
            elif kind == "enter":
                self._depth += 1
            elif kind == "leave":
                self._depth -= 1
            else:
                self._paths[kind].add(rest)

    def usage(self, own_files: Collection[str], test_files: Collection[str]) -> Usage:
        """Return what the present test and its search have used. Both arguments are absolute paths of tests."""
        self._read_lines()
        marked = self._paths["module"]
        loaded = marked | set(_own_modules())
        common: Needs = {path: self._need(path, "skeleton") for path in marked.difference(test_files)}
        common |= {path: self._need(path, "effects") for path in loaded.intersection(test_files)}
        whole = loaded - marked - set(test_files)
        data = {path for path in self._paths["read"] - self._paths["written"] if self._is_data(path)}
        folders = {str(folder) for path in loaded for folder in Path(path).parents if folder.is_relative_to(self._root)}
        folders |= {os.path.dirname(path) for path in loaded}
        common |= {path: self._need(path) for path in whole | data | folders}
        self._add_functions(common, self._common)
        # A module of tests may also have helpers for a conftest or for other tests.
        own = {path: self._need(path) for path in self._with_imported({*own_files, *whole}, loaded & {*test_files})}
        self._add_functions(own, self._own)
        return Usage(self._relative(common), self._relative({path: own[path] for path in own.keys() - whole}))

    def _is_data(self, path: str) -> bool:
        return bool(is_own_code(path)) and set(_CACHE_FOLDERS).isdisjoint(Path(path).parts)

    def _with_imported(self, paths: set[str], test_files: set[str]) -> set[str]:
        waiting = list(paths)
        for path in waiting:
            imported = self._outline(path).imported
            waiting += [other for other in test_files.difference(waiting) if Path(other).stem in imported]
        return set(waiting)

    def _add_functions(self, needs: Needs, functions: set[tuple[str, str]]) -> None:
        """A function may keep the result of another one, which then runs only for the first test."""
        places = defaultdict(list)
        for path in self._paths["module"]:
            for name in self._outline(path).functions:
                places[name].append((path, name))
        waiting, seen = list(functions), set(functions)
        for path, name in waiting:
            outline = self._outline(path)
            need = needs.setdefault(path, self._need(path, "effects"))
            if name in outline.functions:
                need.functions[name] = outline.functions[name]
            else:  # the file has changed since a run has imported it
                need.digest, need.part = "outdated", "whole"
            called = {place for mention in outline.mentions.get(name, ()) for place in places.get(mention, ())}
            waiting += called - seen
            seen |= called

    def _need(self, path: str, part: Literal["whole", "skeleton", "effects"] = "whole") -> Need:
        if path not in self._digests:
            self._digests[path] = content_digest(path)
        return Need(self._digests[path], part, "" if part == "whole" else getattr(self._outline(path), part))

    def _outline(self, path: str) -> Outline:
        if path not in self._outlines:
            self._outlines[path] = read_outline(path) or Outline()
        return self._outlines[path]

    def _relative(self, needs: Needs) -> Needs:
        return {os.path.relpath(path, self._root): needs[path] for path in sorted(needs)}


def read_outline(path: str) -> Outline | None:
    """Return the outline of a file, or None if it is missing or is not valid Python."""
    try:
        source = Path(path).read_bytes()
        return outline_of(source, ast.parse(source))
    except (OSError, SyntaxError, ValueError):
        return None


def _appender(path: Path, noted: set[str]) -> Callable[[str], None]:
    """The simulator replaces the functions of `os` in all modules, but not in a closure."""
    descriptor, write = os.open(path, os.O_WRONLY | os.O_APPEND), os.write

    def note(line: str) -> None:
        if line not in noted:
            noted.add(line)
            write(descriptor, f"{line}\n".encode(errors="surrogateescape"))

    return note


def _own_modules() -> Iterator[str]:
    for module in list(sys.modules.values()):
        if isinstance(path := getattr(module, "__dict__", {}).get("__file__"), str) and is_own_code(path):
            yield os.path.abspath(path)


_logs: Final[dict[Path, UsageLog]] = {}


def usage_log(directory: Path) -> UsageLog | None:
    """Return the log of this process, and begin it if its plan wants one. Modules that are loaded get no markers."""
    if directory not in _logs and (directory / USAGE_FILE).exists():
        _logs[directory] = UsageLog(directory / USAGE_FILE)
    return _logs.get(directory)
