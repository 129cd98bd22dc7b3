"""Follows the names of the project from one file to another, by reading its source."""

import ast
import builtins
import os
import re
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
# The ends of the names from which a model derives.
_MODELS: Final = ("Model", "AbstractUser", "AbstractBaseUser", "DeclarativeBase", "declarative_base", "SQLAlchemy")
# What these make matters only to the code that uses it. Any other library may keep a list of it.
_DESCRIBERS: Final = (
    *("abc.", "dataclasses.", "enum.", "logging.getLogger", "typing."),
    *("django.contrib.auth.base_user.", "django.contrib.auth.models.", "django.db.models."),
    *("flask_sqlalchemy.", "sqlalchemy.orm.", "sqlmodel."),
    *("django.contrib.auth.get_user_model", "django.contrib.auth.forms.", "django.contrib.auth.mixins."),
    *("django.contrib.auth.views.", "django.core.exceptions.", "django.forms.", "django.utils.decorators."),
    *("django.views.", "django_filters.", "rest_framework.", "ninja.Schema", "ninja.ModelSchema"),
    *("fastapi.HTTPException", "pydantic.", "flask.views.", "flask_login.", "flask_wtf.", "marshmallow.", "wtforms."),
)
_MIGRATION: Final = re.compile(rb"^(class Migration\(|down_revision\b)", re.MULTILINE)
_CHANGE_OF_ROWS: Final = re.compile(rb"RunPython|RunSQL|execute|bulk_insert|get_bind")
_PACKAGE: Final = "__init__.py"


class Sources:
    """The files of a project. Each is read once. Paths start from `directory`, and imports from one of `roots`."""

    def __init__(self, directory: Path, roots: Sequence[str], settings_module: str = "") -> None:
        self._directory = directory
        self.roots = roots
        # The import path of Django's settings.
        self.settings_module = settings_module
        self._digests: dict[str, str] = {}
        self._contents: dict[str, bytes | None] = {}
        self._outlines: dict[str, Outline | None] = {}
        self._places: dict[tuple[str, str], str] = {}
        self._libraries: dict[tuple[str, str], set[str] | None] = {}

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
        """Return the paths of the modules and packages in a folder.

        Tests do not count. Nor do migrations that only change the schema, because a recording has that of its tables.
        """
        try:
            names = os.listdir(self._directory / folder)
        except OSError:
            return set()
        names = [name for name in names if not name.startswith("test") and not name.endswith("_test.py")]
        paths = [os.path.join(folder, name if name.endswith(".py") else f"{name}/{_PACKAGE}") for name in names]
        contents = {path: self._content(path) for path in map(os.path.normpath, paths)}
        return {
            path
            for path, content in contents.items()
            if content is not None and (not _MIGRATION.search(content) or _CHANGE_OF_ROWS.search(content))
        }

    def is_python(self, path: str) -> bool:
        """Return whether a file exists, and is valid Python."""
        if path not in self._outlines:
            source = self._content(path)
            try:
                self._outlines[path] = None if source is None else outline_of(source, ast.parse(source))
            except SyntaxError, ValueError, RecursionError:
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

        "name=" gives a class or an assignment.
        """
        outline = self.outline(path)
        if name == ALL:
            return digest_of(repr(sorted(outline.names.items())))
        if name.endswith("()"):
            return header.digest if (header := outline.headers.get(name[:-2])) else ""
        if name.endswith("="):
            return outline.definitions[name[:-1]].digest if name[:-1] in outline.definitions else ""
        return outline.names.get(name, "")

    def registered(self, path: str) -> list[str]:
        """Return the functions, classes and assignments that may act on other code, and so belong to the skeleton."""
        outline = self.outline(path)
        functions = [
            name
            for name, header in outline.headers.items()
            if not all(own and self._only_wraps(path, own, is_view=header.has_route) for own in header.decorators)
            or self._calls_project(path, header.references)
        ]
        settings = self.settings_in(path)
        names = [name for name in outline.definitions if name not in settings]
        return functions + [name for name in names if self._libraries_of(path, name) is None]

    def settings_in(self, path: str) -> set[str]:
        """Return the settings of Django that a file only gives their values. A recording has those."""
        files = [self._file_of("", self.settings_module)] if self.settings_module else []
        for file in files:
            stars = self.outline(file).imports.get(ALL, ()) if file else ()
            files += {self._file_of(file, star.module) for star in stars}.difference(files)
        definitions = self.outline(path).definitions if path in files else {}
        plain = {name: own for name, own in definitions.items() if own.may_be_setting}
        return {name for name, own in plain.items() if not self._calls_project(path, own.references)}

    def is_model(self, path: str, name: str) -> bool:
        """Return whether a name is a class that Django or SQLAlchemy maps to rows."""
        libraries = self._libraries_of(path, name) or ()
        is_mapped = any(own.endswith(_MODELS) and not own.startswith("pydantic.") for own in libraries)
        return is_mapped and self.outline(path).definitions[name].is_class

    def _libraries_of(self, path: str, name: str) -> set[str] | None:
        """Return the describers that make a definition, or None if it may act on other code."""
        if (path, name) in self._libraries:
            return self._libraries[path, name]
        self._libraries[path, name] = None  # also for one that is its own base
        definition = self.outline(path).definitions[name]
        if self._calls_project(path, definition.references):
            return None
        found: set[str] = set()
        for maker in definition.makers:
            if maker is None:
                return None
            lookups = self.lookups(path, maker)
            ends = ((file, own) for file, own in lookups if not file or own in self.outline(file).definitions)
            file, own = next(ends, (path, maker.names[0]))
            if not file:
                libraries = {own} if own.startswith(_DESCRIBERS) else None
            elif own in self.outline(file).definitions:
                libraries = self._libraries_of(file, own) if definition.is_class else None
            else:
                libraries = set() if definition.is_class and hasattr(builtins, own) else None
            if libraries is None:
                return None
            found |= libraries
        self._libraries[path, name] = found
        return found

    def _only_wraps(self, path: str, decorator: Reference, *, is_view: bool) -> bool:
        """A library's decorator of a view only makes that view."""
        return any(
            name in self.outline(file).wrappers if file else is_view or name.startswith(_WRAPPERS)
            for file, name in self.lookups(path, decorator)
        )

    def _calls_project(self, path: str, references: Iterable[Reference]) -> bool:
        return any(own.use == "call" and self._may_act(path, own) for own in references)

    def _may_act(self, path: str, call: Reference) -> bool:
        """A header calls libraries only to describe its function, as with `Depends`."""
        outlines = [(self.outline(file), name) for file, name in self.lookups(path, call) if file]
        return any(name in outline.functions and name not in outline.wrappers for outline, name in outlines)

    def skeleton(self, path: str) -> str:
        """Return the digest of all that may act on other code when a file is imported."""
        outline = self.outline(path)
        headers = [
            (name, (outline.headers.get(name) or outline.definitions[name]).digest) for name in self.registered(path)
        ]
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
