"""Follows the names of the project from one file to another, by reading its source."""

import ast
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from quorate.races.finder.outlines import Outline, Reference, digest_of, outline_of

# As a name, it stands for all names of a file.
ALL: Final = "*"
# These decorators only wrap or mark their function. Any other one may register it, so that it runs for other code.
_WRAPPERS: Final = (
    "contextlib.",
    "django.contrib.admin.views.decorators.",
    "django.contrib.auth.decorators.",
    "django.db.transaction.",
    "django.views.decorators.",
    "flask_login.",
    "rest_framework.decorators.",
)
_PACKAGE: Final = "__init__.py"


class Sources:
    """The files of a project. Each is read once. Paths start from `directory`, and imports from one of `roots`."""

    def __init__(self, directory: Path, roots: Sequence[str]) -> None:
        self._directory = directory
        self.roots = roots
        self._digests: dict[str, str] = {}
        self._contents: dict[str, bytes | None] = {}
        self._outlines: dict[str, Outline | None] = {}
        self._places: dict[tuple[str, str], str] = {}

    def add(self, path: str, source: bytes, tree: ast.Module) -> None:
        """Note a file as it is imported. It may be edited before the search ends."""
        self._contents[path] = source
        self._outlines[path] = outline_of(source, tree)

    def _content(self, path: str) -> bytes | None:
        if path not in self._contents:
            try:
                self._contents[path] = (self._directory / path).read_bytes()
            except OSError:
                self._contents[path] = None
        return self._contents[path]

    def digest(self, path: str) -> str:
        """Return that of a file, or "" if there is none."""
        if path not in self._digests:
            self._digests[path] = "" if (content := self._content(path)) is None else digest_of(content)
        return self._digests[path]

    def modules_in(self, folder: str) -> set[str]:
        """Return the paths of the modules and packages in a folder, without tests."""
        try:
            names = os.listdir(self._directory / folder)
        except OSError:
            return set()
        names = [name for name in names if not name.startswith("test") and not name.endswith("_test.py")]
        paths = [os.path.join(folder, name if name.endswith(".py") else f"{name}/{_PACKAGE}") for name in names]
        return {os.path.normpath(path) for path in paths if os.path.exists(self._directory / path)}

    def is_python(self, path: str) -> bool:
        """Return whether a file exists, and is valid Python."""
        if path not in self._outlines:
            source = self._content(path)
            try:
                self._outlines[path] = None if source is None else outline_of(source, ast.parse(source))
            except (SyntaxError, ValueError, RecursionError):
                self._outlines[path] = None
        return self._outlines[path] is not None

    def outline(self, path: str) -> Outline:
        """Return that of a file, or an empty one."""
        return (self.is_python(path) and self._outlines[path]) or Outline()

    def _file_of(self, importer: str, module: str) -> str:
        """Return the path of a module of the project, or "". A package need not have the file."""
        name = module.lstrip(".")
        level = len(module) - len(name)
        base = os.path.join(importer, *[".."] * level) if level else ""
        if (base, name) not in self._places:
            stems = [
                os.path.normpath(os.path.join(root, *name.split("."))) for root in ([base] if level else self.roots)
            ]
            packages = [os.path.normpath(f"{stem}/{_PACKAGE}") for stem in stems]
            files = [path for stem, package in zip(stems, packages, strict=True) for path in (package, f"{stem}.py")]
            found = [path for path in files if os.path.isfile(self._directory / path)]
            found += [path for path in packages if os.path.isdir((self._directory / path).parent)]
            self._places[base, name] = found[0] if found else ""
        return self._places[base, name]

    def lookups(self, path: str, reference: Reference) -> Iterator[tuple[str, str]]:
        """Yield the file and the name of each global through which a reference may lead; for a library, "" and all."""
        waiting = [(path, reference.module, reference.names)]
        seen = set()
        for importer, module, names in waiting:
            file = self._file_of(importer, module) if module else importer
            if not file:
                yield "", ".".join([module, *names])
            elif not names:
                yield file, ALL
            elif (file, names[0]) not in seen:
                seen.add((file, names[0]))
                yield file, names[0]
                imports = self.outline(file).imports
                waiting += [(file, own.module, own.names + names[1:]) for own in imports.get(names[0], ())]
                waiting += [(file, own.module, names) for own in imports.get(ALL, ())]
                if file.endswith(_PACKAGE) and self._file_of(file, f".{names[0]}"):
                    waiting.append((file, f".{names[0]}", names[1:]))

    def name_digest(self, path: str, name: str) -> str:
        """Return what a name is outside of the skeleton, or "". "name()" gives the header of a function.

        "name=" gives a class or an assignment of the skeleton.
        """
        outline = self.outline(path)
        if name == ALL:
            return digest_of(repr(sorted(outline.names.items())))
        if name.endswith("()"):
            return header.digest if (header := outline.headers.get(name[:-2])) else ""
        if name.endswith("="):
            return outline.definitions[name[:-1]][0] if name[:-1] in outline.definitions else ""
        return outline.names.get(name, "")

    def registered(self, path: str) -> list[str]:
        """Return the functions whose headers may act on other code, and so belong to the skeleton."""
        return [
            name
            for name, header in self.outline(path).headers.items()
            if not all(own is not None and self._only_wraps(path, own) for own in header.decorators)
            or any(own.use == "call" and self._may_act(path, own) for own in header.references)
        ]

    def _only_wraps(self, path: str, decorator: Reference) -> bool:
        return any(
            name in self.outline(file).wrappers if file else name.startswith(_WRAPPERS)
            for file, name in self.lookups(path, decorator)
        )

    def _may_act(self, path: str, call: Reference) -> bool:
        """A header calls libraries only to describe its function, as with `Depends`."""
        outlines = [(self.outline(file), name) for file, name in self.lookups(path, call) if file]
        return any(name in outline.functions and name not in outline.wrappers for outline, name in outlines)

    def skeleton(self, path: str) -> str:
        """Return the digest of all that may act on other code when a file is imported."""
        outline = self.outline(path)
        headers = [(name, outline.headers[name].digest) for name in self.registered(path)]
        return digest_of(repr((outline.skeleton, headers, sorted(outline.features))))

    def is_inert(self, path: str) -> bool:
        """Return whether a file only defines names."""
        return self.is_python(path) and not self.outline(path).skeleton and not self.registered(path)

    def loads(self, path: str) -> set[str]:
        """Return the files and the installed packages that the imports at the top of a file load."""
        found: set[str] = set()
        for reference in self.outline(path).loads:
            name = reference.module.lstrip(".")
            dots = reference.module.removesuffix(name)
            parts = [*filter(None, name.split(".")), *reference.names]
            modules = [dots + ".".join(parts[:count]) for count in range(0 if dots else 1, len(parts) + 1)]
            files = self._existing(self._file_of(path, module) for module in modules)
            if not files and not dots and parts[0] not in sys.stdlib_module_names:
                found.add(parts[0])
            found |= files
        return found

    def _existing(self, paths: Iterable[str]) -> set[str]:
        return {path for path in paths if path and self._content(path) is not None}
