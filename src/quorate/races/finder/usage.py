"""Notes which code and files of the project each search has used, in all of its runs; see `needs`.

A branch that only a race reaches, such as the handler of an `IntegrityError`, is in no recording of the suite. So the
second process itself notes the functions: it compiles each module of the project with a marker at the start of each
function. A profiler would slow down the libraries too. The markers append to a file, which the forked runs share.
"""

import ast
import builtins
import contextlib
import importlib.machinery
import importlib.metadata
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from pathlib import Path
from typing import Any, Final

from quorate.races.finder.clients import wrap
from quorate.races.finder.needs import Collector, Needs, Usage
from quorate.races.finder.outlines import MARKER, add_markers
from quorate.races.finder.sources import ALL, Sources
from quorate.races.finder.surroundings import SETTING, SETTINGS_VARIABLE, library_name
from quorate.races.patching import when_imported
from quorate.sim.own_code import is_own_code

# The process notes its usage if the folder of its plan has this file.
USAGE_FILE: Final = "usage"
_NOT_DATA: Final = (".py", ".pyc", ".log")
_CACHE_FOLDERS: Final = (".git", ".pytest_cache", ".hypothesis", "__pycache__")
# The kinds of lines that count only for the present test, unless they come from an import or a fixture of the session.
_OF_TEST: Final = ("function", "name", "template", "setting of a run")


class UsageLog:
    """See the module. Creating it installs the hooks."""

    def __init__(self, path: Path) -> None:
        self._root = os.getcwd()
        self._reader = path.open("rb")
        self._noted: set[str] = set()
        self._note = _appender(path, self._noted)
        self._sources = Sources(Path(self._root), [])
        # By the kind of line: the modules with markers, the templates, the files read and written, and the
        # names of libraries and settings.
        self._paths: defaultdict[str, set[str]] = defaultdict(set)
        # The lines of `_OF_TEST`, each as its kind, its path and its name.
        self._common: set[tuple[str, str, str]] = set()
        self._own: set[tuple[str, str, str]] = set()
        # How many imports and fixtures of the session are running. The start of the process counts as one.
        self._depth = 1
        # The latest result of `_common_needs`, and what it was made of.
        self._latest: tuple[object, Needs] = None, Needs()
        # What a forked run has read ends with it. This process may keep it for later searches.
        self._setting_kind = "setting"
        os.register_at_fork(after_in_child=lambda: setattr(self, "_setting_kind", "setting of a run"))
        sys.meta_path.insert(0, self)
        wrap(importlib.metadata, "distribution", self._find_distribution)
        when_imported("django.conf", self._watch_settings)
        setattr(builtins, MARKER, self._note)
        wrap(importlib.machinery.SourceFileLoader, "get_code", self._compile)
        wrap(importlib.machinery.SourceFileLoader, "exec_module", self._execute)
        sys.addaudithook(self._on_audit)
        when_imported("django.template.loader_tags", self._watch_django_templates)
        when_imported("jinja2.environment", self._watch_jinja)
        when_imported("django.db.models.base", self._watch_django_models)
        when_imported("sqlalchemy.orm", self._watch_mappers)

    # -- in any process --------

    def _relative(self, path: str) -> str:
        return os.path.relpath(path, self._root)

    def _compile(self, real: Any, loader: Any, name: str) -> Any:
        if not is_own_code(loader.path):
            return real(loader, name)
        path = self._relative(loader.path)
        source = loader.get_data(loader.path)
        tree = ast.parse(source, loader.path)
        self._sources.add(path, source, tree)
        self._note(f"module\t{path}\t")
        add_markers(tree, f"function\t{path}\t")
        return compile(tree, loader.path, "exec", dont_inherit=True)

    def _execute(self, real: Any, loader: Any, module: object) -> None:
        with self.for_all_tests() if is_own_code(loader.path) else contextlib.nullcontext():
            real(loader, module)

    def find_spec(self, name: str, *_: object, **__: object) -> None:
        """Note a module that is looked for. A library may behave differently once it finds an optional one."""
        if name.isidentifier():
            self._note(f"library\t{name}\t")

    def _find_distribution(self, real: Any, distribution_name: str) -> Any:
        self._note(f"library\t{library_name(str(distribution_name))}\t")
        return real(distribution_name)

    def _watch_settings(self, module: Any) -> None:
        def read(settings: object, name: str) -> Any:
            if name.isupper() and name.isidentifier():
                self._note(f"{self._setting_kind}\t{name}\t")
            return real(settings, name)

        def list_all(real: Any, settings: object) -> Any:
            self._note(f"{self._setting_kind}\t{ALL}\t")
            return real(settings)

        real = module.LazySettings.__getattribute__
        module.LazySettings.__getattribute__ = read
        wrap(module.LazySettings, "__dir__", list_all)

    def _on_audit(self, event: str, args: tuple[Any, ...]) -> None:
        if event == "open" and isinstance(args[0], str | os.PathLike):
            self._note_file("written" if args[2] & os.O_ACCMODE else "read", os.fspath(args[0]))

    def _note_file(self, kind: str, name: object) -> None:
        if not isinstance(name, str) or name.endswith(_NOT_DATA) or not name.isprintable():
            return
        if (path := os.path.abspath(name)).startswith(f"{self._root}{os.sep}"):
            self._note(f"{kind}\t{self._relative(path)}\t")

    def _watch_django_templates(self, module: Any) -> None:
        """A template is read only once, but each test renders it again."""

        def render(real: Any, template: Any, *args: object, **options: object) -> Any:
            self._note_file("template", template.origin.name)
            return real(template, *args, **options)

        def get_parent(real: Any, *args: object) -> Any:
            parent = real(*args)
            self._note_file("template", parent.origin.name)
            return parent

        wrap(sys.modules["django.template.base"].Template, "render", render)
        wrap(module.ExtendsNode, "get_parent", get_parent)

    def _watch_jinja(self, module: Any) -> None:
        def new_context(real: Any, template: Any, *args: object, **options: object) -> Any:
            self._note_file("template", template.filename)
            return real(template, *args, **options)

        def load(real: Any, *args: object, **options: object) -> Any:
            template = real(*args, **options)
            self._note_file("template", template.filename)
            return template

        wrap(module.Template, "new_context", new_context)
        wrap(module.Environment, "_load_template", load)

    def note_view(self, view: object) -> None:
        """Note the view of a request. A decorator or a dependency may refuse it before its marker."""
        self._note_name(getattr(view, "view_class", view))

    def _note_name(self, owner: object) -> None:
        path = getattr(sys.modules.get(getattr(owner, "__module__", "")), "__file__", None)
        if path and is_own_code(path):
            self._note(f"name\t{self._relative(path)}\t{getattr(owner, '__name__', '')}")

    def _note_model(self, row: object, *_: object) -> None:
        """Code may reach an object through a relation, and so never name its class."""
        if (line := f"model {id(type(row))}") not in self._noted:
            self._noted.add(line)
            for kind in type(row).__mro__:
                self._note_name(kind)

    def _watch_django_models(self, module: Any) -> None:
        def create(real: Any, row: object, /, *args: object, **options: object) -> None:
            self._note_model(row)
            real(row, *args, **options)

        wrap(module.Model, "__init__", create)

    def _watch_mappers(self, orm: Any) -> None:
        for event in ("init", "load"):
            sys.modules["sqlalchemy"].event.listen(orm.Mapper, event, self._note_model)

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
            if line == "enter":
                self._depth += 1
            elif line == "leave":
                self._depth -= 1
            else:
                kind, path, name = line.split("\t")
                self._paths[kind].add(path)
                if kind in _OF_TEST:
                    (self._common if self._depth > 0 else self._own).add((kind, path, name))

    def usage(self, own_files: Collection[str], test_files: Collection[str]) -> Usage:
        """Return what the present test and its search have used. Both arguments are absolute paths of tests."""
        self._read_lines()
        self._sources.roots = self._sources.roots or self._roots()
        self._sources.settings_module = os.environ.get(SETTINGS_VARIABLE, "")
        loaded = self._paths["module"].union(map(self._relative, _own_modules()))
        tests = loaded.intersection(map(self._relative, test_files))
        whole = loaded - self._paths["module"] - tests
        read = self._paths["read"] - self._paths["written"] - self._paths["template"]
        if self._latest[0] != (state := (loaded, read, len(self._common))):
            self._latest = state, self._common_needs(loaded, tests, read)
        own = Collector(self._sources, is_own=True)
        # A module of tests may also have helpers for a conftest or for other tests.
        for path in self._with_imported({*map(self._relative, own_files), *whole}, tests) - whole:
            own.add_code(path)
        return Usage(self._latest[1], self._with_lines(own, self._own), self._names())

    def _names(self) -> list[str]:
        """Return `Usage.names`."""
        libraries = self._paths["library"].union(name.partition(".")[0] for name in list(sys.modules))
        of_runs = {name for kind, name, _ in self._common | self._own if kind == "setting of a run"}
        settings = [SETTING + name for name in self._paths["setting"] | of_runs]
        return [*map(library_name, libraries - sys.stdlib_module_names), *settings]

    def _roots(self) -> list[str]:
        """Return the folders from which the project is imported. An editable package need not be on `sys.path`."""
        folders = [os.path.abspath(folder) for folder in sys.path]
        for name, module in list(sys.modules.items()):
            if "." not in name and str(path := getattr(module, "__dict__", {}).get("__file__")).endswith("__init__.py"):
                folders.append(os.path.dirname(os.path.dirname(str(path))))
        return [self._relative(folder) for folder in dict.fromkeys(folders) if is_own_code(f"{folder}/__init__.py")]

    def _common_needs(self, loaded: set[str], tests: set[str], read: set[str]) -> Needs:
        common = Collector(self._sources, is_own=False)
        for path in loaded:
            if path in tests:
                common.add_file(path, "effects")
            elif path in self._paths["module"]:
                common.add_file(path, "skeleton")
            else:
                common.add_code(path)
        for path in filter(self._is_data, read):
            common.add_file(path, "whole")
        inner = [path for path in loaded if not path.startswith(os.pardir)]
        for folder in {Path(path).parent for path in loaded}.union(*(Path(path).parents for path in inner)):
            common.add_file(str(folder), "folder")
        return self._with_lines(common, self._common)

    def _with_lines(self, collector: Collector, lines: Iterable[tuple[str, str, str]]) -> Needs:
        for kind, path, name in lines:
            if kind == "function":
                collector.add_function(path, name)
            elif kind == "name":
                collector.add_name(path, name)
            elif kind == "template" and self._is_data(path) and path not in self._paths["written"]:
                collector.add_file(path, "whole")
        return collector.needs()

    def _is_data(self, path: str) -> bool:
        return bool(is_own_code(f"{self._root}/{path}")) and set(_CACHE_FOLDERS).isdisjoint(Path(path).parts)

    def _with_imported(self, paths: set[str], test_files: set[str]) -> set[str]:
        waiting = list(paths)
        stems = {path: Path(path).stem for path in test_files}
        for path in waiting:
            imported = self._sources.outline(path).imported
            waiting += [other for other in test_files.difference(waiting) if stems[other] in imported]
        return set(waiting)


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
