"""What a verdict depends on in the files of the project, and whether that is still the same.

A verdict depends on:

- each function that has run for its test or its search, and each function that those call by name;
- each function that has run during an import or a fixture of the session, since those leave state behind;
- the skeleton of each module that is loaded (see `outlines`), which modules are loaded, and those beside them;
- each name that any of this code uses, also the fact that a file does not have it;
- each model of which it has made an object, or which its own code names; a name in a test or a skeleton is not enough;
- the packages that its process has imported or looked for, and the settings that it has read; see `surroundings`;
- the templates that it has rendered, and the other files that its process has read until then;
- the whole of each module without markers, such as a conftest, and of the file of its test, with the files of tests
  that this imports. Of the other files of tests only `Outline.effects` counts.

Any of these outdates a verdict. But only the functions that the search has run, and the names and classes that those
use, are *its code*. A change of that needs a new verdict in the same run.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Literal, NamedTuple, TypeAlias

import msgspec

from quorate.races.finder.outlines import Function, Reference
from quorate.races.finder.sources import ALL, Sources

_Part: TypeAlias = Literal["whole", "skeleton", "effects", "names", "folder"]


class Need(msgspec.Struct, omit_defaults=True):
    """What a verdict depends on in one file or folder."""

    # That of the file. If it is the same, nothing else must be compared.
    digest: str
    # What must be the same, apart from the functions and names below.
    part: _Part = "whole"
    # That of its skeleton or its effects.
    part_digest: str = ""
    functions: dict[str, Function] = {}
    # See `Sources.name_digest`.
    names: dict[str, str] = {}
    # With a skeleton: `Outline.helpers`, and `Sources.loads`. A folder loads `Sources.modules_in`.
    helpers: dict[str, str] = {}
    loads: list[str] = []


class Needs(msgspec.Struct):
    """See the module."""

    # By the path from the working directory.
    files: dict[str, Need] = {}
    # The private attributes that the code uses. A method of any class may be meant.
    attributes: list[str] = []
    # See `Sources`.
    roots: list[str] = []
    settings_module: str = ""


class Usage(NamedTuple):
    """What one verdict depends on. Many verdicts have the same first part."""

    common: Needs
    own: Needs
    # The libraries and the settings, as `surroundings` names them; `ALL` stands for each one.
    names: Sequence[str] = (ALL,)


class Collector:
    """Gathers some code, and all that it uses. `is_own` says whether that is the code of one search."""

    def __init__(self, sources: Sources, *, is_own: bool) -> None:
        self._sources = sources
        self._is_own = is_own
        self._files: dict[str, Need] = {}
        self._attributes: set[str] = set()
        # Each with whether a model counts if the reference leads to one.
        self._waiting: list[tuple[str, Reference, bool]] = []

    def add_file(self, path: str, part: _Part) -> None:
        """Add a part of a file. Of a whole one, the uses are followed only by `add_code`."""
        sources = self._sources
        need = self._files[path] = Need(sources.digest(path), part)
        if part == "folder":
            need.loads = sorted(sources.modules_in(path))
        elif part == "effects":
            need.part_digest = sources.outline(path).effects
        elif part == "skeleton":
            outline = sources.outline(path)
            need.part_digest = sources.skeleton(path)
            need.helpers = outline.helpers
            need.loads = sorted(sources.loads(path))
            self._follow(path, outline.skeleton_references)
            self._follow(path, [Reference("", (name,)) for name in sources.registered(path)])
            for name in sources.settings_in(path):  # its value may name a class
                self._follow(path, outline.definitions[name].references - {Reference("", (name,))})

    def add_code(self, path: str) -> None:
        """Add a whole module. The functions that it has called have noted that themselves."""
        self.add_file(path, "whole")
        outline = self._sources.outline(path)
        references = outline.skeleton_references.union(*outline.references.values())
        references.update(*(definition.references for definition in outline.definitions.values()))
        reads = [own._replace(use="read") if own.use == "call" else own for own in references]
        self._follow(path, reads, has_models=False)

    def add_function(self, path: str, name: str) -> None:
        """Add a function with its body."""
        outline, need = self._sources.outline(path), self._need(path)
        if name not in outline.functions:  # the file has changed since a run has imported it
            need.digest, need.part = "outdated", "whole"
        elif name not in need.functions:
            need.functions[name] = outline.functions[name]
            self._follow(path, [Reference("", (name,)), *outline.references[name]])
            self.add_name(path, name.partition(".")[0])

    def add_name(self, path: str, name: str) -> None:
        """Add a global name, and for a function its header."""
        self._follow(path, [Reference("", (name,))])

    def _need(self, path: str) -> Need:
        if path not in self._files:
            self.add_file(path, "names")
        return self._files[path]

    def _follow(self, path: str, references: Iterable[Reference], *, has_models: bool = True) -> None:
        self._waiting += [(path, reference, has_models and self._is_own) for reference in references]

    def _add_lookup(self, path: str, name: str, use: str, *, has_models: bool) -> None:
        outline, need = self._sources.outline(path), self._need(path)
        need.names[name] = self._sources.name_digest(path, name)
        if name == ALL:
            names = {*outline.names, *outline.imports, *outline.definitions} - {ALL}
            self._follow(path, [Reference("", (own,)) for own in names], has_models=has_models)
            self._follow(path, outline.imports.get(ALL, ()), has_models=has_models)
        if name in outline.definitions:
            is_model = self._sources.is_model(path, name)
            if has_models or not is_model:
                need.names[f"{name}="] = outline.definitions[name].digest
                self._follow(path, outline.definitions[name].references, has_models=has_models and not is_model)
        if name in outline.headers and use != "route":  # a search notes the views of its own requests
            need.names[f"{name}()"] = outline.headers[name].digest
            self._follow(path, outline.headers[name].references, has_models=has_models)
        if name in outline.functions and use == "call":  # its caller may have kept its result from an earlier test
            self.add_function(path, name)

    def needs(self) -> Needs:
        """Return the result."""
        seen = set()
        while self._waiting:
            path, reference, has_models = entry = self._waiting.pop()
            if reference.use == "attribute":
                self._attributes.update(reference.names)
            elif entry not in seen:
                seen.add(entry)
                for file, name in self._sources.lookups(path, reference):
                    if file:
                        self._add_lookup(file, name, reference.use, has_models=has_models)
        files, sources = dict(sorted(self._files.items())), self._sources
        return Needs(files, sorted(self._attributes), list(sources.roots), sources.settings_module)


class Changes:
    """Compares the common needs of some verdicts with the present files, and then the needs of each verdict."""

    def __init__(self, sources: Sources, common: Needs) -> None:
        self._sources = sources
        self._files = common.files
        edited = {path: need for path, need in common.files.items() if sources.digest(path) != need.digest}
        self._edited = {path: need for path, need in edited.items() if need.part == "skeleton"}
        # The name of each private method that has come, gone or got another header → its file.
        self._helpers = {
            name: path
            for path, need in self._edited.items()
            for name, _ in need.helpers.items() ^ sources.outline(path).helpers.items()
        }
        self._common_change = self._first_of(common) or next(self._changes_of_modules(), "")

    def first(self, own: Needs) -> str:
        """Return the name of something that has changed, or ""."""
        return self._common_change or self._first_of(own)

    def first_of_code(self, own: Needs) -> str:
        """Return the same for the code of a search alone."""
        files = {path: need for path, need in own.files.items() if need.part == "names"}
        return self._first_of(Needs(files, own.attributes))

    def _first_of(self, needs: Needs) -> str:
        paths = [path for path, need in needs.files.items() if not self._is_met(path, need)]
        paths += [self._helpers[name] for name in needs.attributes if name in self._helpers]
        return paths[0] if paths else ""

    def _is_met(self, path: str, need: Need) -> bool:
        sources = self._sources
        if sources.digest(path) == need.digest:
            return True
        if need.part == "whole" or not sources.is_python(path):
            return False
        outline = sources.outline(path)
        if need.part == "skeleton" and need.part_digest != sources.skeleton(path):
            return False
        if need.part == "effects" and need.part_digest != outline.effects:
            return False
        if any(sources.name_digest(path, name) != digest for name, digest in need.names.items()):
            return False
        present = {name: function.digest for name, function in outline.functions.items()}
        return all(present.get(name) == function.digest for name, function in need.functions.items())

    def _changes_of_modules(self) -> Iterator[str]:
        """An import also runs its module. That changes nothing if it is loaded anyway, or only defines names."""
        sources = self._sources
        loads = {path: set(need.loads) for path, need in self._files.items() if need.part == "skeleton"}
        known = set(self._files).union(*loads.values())
        loads |= {path: sources.loads(path) for path in self._edited}
        added: set[str] = set()
        for path, need in self._edited.items():
            waiting = list(loads[path] - known)
            for new in waiting:
                waiting += sources.loads(new).difference(known, waiting)
            added.update(waiting)
            is_lost = any(not _is_loaded_anyway(old, loads) for old in set(need.loads) - loads[path])
            if is_lost or not all(map(sources.is_inert, waiting)):
                yield f"the imports of {path}"
        # A framework loads some modules by their names alone.
        for path, need in self._files.items():
            if need.part == "folder" and sources.modules_in(path) - added != set(need.loads) - added:
                yield f"the modules in {path}"


def _is_loaded_anyway(module: str, loads: dict[str, set[str]]) -> bool:
    """Return whether a file imports a module, apart from those that only this module may have loaded."""
    inner = [module]
    for path in inner:
        inner += loads.get(path, set()).difference(inner)
    return any(module in loads[path] for path in loads.keys() - inner)
