"""Write the API reference as Markdown, for `make docs`: python tools/api_reference.py FOLDER.

Sphinx's autodoc would miss the handles that calls return but no module exports, and the generated synchronous classes.
"""

import importlib
import inspect
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import django
from django.conf import settings

# Modules below `quorate`. A name that several of them export is described in the first.
MODULES = (
    "",
    ".sync",
    ".services.workflows",
    ".services",
    ".services.objects",
    ".client",
    ".sqlalchemy",
    ".sql",
    ".sql.alchemy",
    ".django",
    ".django.tasks",
    ".django.cache",
    ".django.storage",
    ".races",
    ".testing",
    ".resilience",
    ".sim",
    ".check",
    ".clocks",
    ".crdt",
    ".sketches",
    ".placement",
)
# Classes of these packages are described if a public function returns them, even if no module exports them.
HANDLES = ("quorate.api", "quorate.client", "quorate.services", "quorate.sql", "quorate.workers")
SIGNATURE_WIDTH = 100


def is_ours(value: Any) -> bool:
    return str(getattr(value, "__module__", "")).startswith("quorate")


def exports(module: Any) -> list[tuple[str, Any]]:
    """Return the public names of a module with their values."""
    if not hasattr(module, "__all__"):  # a backend that Django's settings name
        classes = inspect.getmembers(module, inspect.isclass)
        return [
            (name, kind) for name, kind in classes if kind.__module__ == module.__name__ and name.startswith("Quorate")
        ]
    return [(name, getattr(module, name)) for name in sorted(module.__all__)]


def shortened(text: str) -> str:
    """Write the types and defaults of a signature as source code has them."""
    text = re.sub(r"\b(?:quorate|typing|collections)(?:\.[a-z_]+)*\.| at 0x\w+", "", text)
    text = re.sub(r"\*?<(?:class|function) '?([\w.]+)'?>", r"\1", text).replace("~", "")
    return text.replace("float | str | datetime.timedelta", "Span")


def signature(name: str, value: Any, *, is_method: bool = False) -> str:
    """Return a call with its types and defaults."""
    try:
        found = inspect.signature(value)
    except TypeError, ValueError, NameError:  # built in, or a Struct with a type that only checkers import
        return name
    parameters = list(found.parameters.values())[is_method:]
    found = found.replace(parameters=parameters)
    if inspect.isclass(value) or (hasattr(value, "__wrapped__") and not hasattr(value, "__signature__")):
        found = found.replace(return_annotation=found.empty)
    text = shortened(f"{name}{found}")
    if len(text) > SIGNATURE_WIDTH:
        for parameter in parameters:
            text = re.sub(rf"(\(|,) ?(?={re.escape(shortened(str(parameter)))}[,)])", "\\1\n    ", text, count=1)
    return f"async {text}" if inspect.iscoroutinefunction(value) else text


def paragraph(text: str) -> str:
    """Return a paragraph of a docstring as Markdown. A section such as `Args:` becomes a list."""
    if re.match(r"(Args|Attributes|Options|Raises):\n {4}[\w*]+:", text):
        return re.sub(r"\n {4}([\w*.]+):", r"\n- `\1`:", text)
    if re.search(r"^( |>>>)", text, re.MULTILINE):
        return f"````text\n{text}\n````"
    return text


def prose(value: Any) -> str:
    """Return a docstring as Markdown."""
    text = inspect.cleandoc(value.__doc__ or "") if inspect.isclass(value) else inspect.getdoc(value) or ""
    return "\n\n".join(paragraph(part) for part in re.split(r"\n\n(?=\S)", text))


def introduction(module: Any) -> str:
    """Return the docstring of a module without its lists of files, which are for contributors."""
    return re.sub(r"(?m)(?:^.*:\n\n)?(?:^````text\n)?^[\w./]+  +\S.*\n?(?:.+\n?)*", "", prose(module))


def members(kind: type, described: set[type]) -> Iterator[tuple[str, Any, bool]]:
    """Yield the name and value of each public method and property, and whether its first parameter is the object."""
    inherited = {above for base in kind.__mro__[1:] if base in described for above in base.__mro__}
    names = {name for base in kind.__mro__ if is_ours(base) and base not in inherited for name in vars(base)}
    for name in sorted(name for name in names if not name.startswith("_")):
        value = getattr(kind, name, None)
        if inspect.isroutine(value) or isinstance(value, property):
            yield name, value, inspect.isfunction(inspect.getattr_static(kind, name))


def returned(function: Any) -> Iterator[type]:
    """Yield the classes that the return annotation of a function names."""
    function = function.fget if isinstance(function, property) else function
    if inspect.isclass(original := inspect.unwrap(function)):  # a factory, such as App.queue
        yield original
    for one in (function, original):
        scope = getattr(one, "__globals__", {})
        hint = getattr(one, "__annotations__", {}).get("return")
        for module, name in re.findall(r"(?:([\w.]+)\.)?([A-Z]\w+)", str(hint)):
            kind = getattr(sys.modules.get(module), name, None) or scope.get(name)
            if inspect.isclass(kind) and kind.__module__.startswith(HANDLES):
                yield kind


def blocking_classes() -> dict[str, type]:
    """Return the classes of the synchronous API."""
    importlib.import_module("quorate.api.blocking.services")  # otherwise loaded on first use
    modules = [module for name, module in sorted(sys.modules.items()) if name.startswith("quorate.api.blocking.")]
    classes = [kind for module in modules for _name, kind in inspect.getmembers(module, inspect.isclass)]
    return {kind.__name__: kind for kind in classes if kind.__name__.startswith("Sync")}


def section(name: str, value: Any, handles: list[type], described: set[type]) -> Iterator[str]:
    """Yield the paragraphs for a function or class, and add the classes that it returns to `handles`."""
    yield f"## {name}\n\n```python\n{signature(name, value)}\n```\n\n{prose(value)}"
    if not inspect.isclass(value):
        handles.extend(returned(value))
        return
    described.add(value)
    if bases := [f"`{base.__name__}`" for base in value.__bases__ if is_ours(base)]:
        yield f"Derives from {', '.join(bases)}."
    for key, member, is_method in members(value, described):
        call = key if isinstance(member, property) else signature(key, member, is_method=is_method)
        yield f"### {name}.{key}\n\n```python\n{call}\n```\n\n{prose(member)}"
        handles.extend(returned(member))


def pages() -> dict[str, str]:
    """Return the page of each module, by its name."""
    modules = [importlib.import_module(f"quorate{name}") for name in MODULES]
    owners: dict[int, str] = {}
    exported = {module: exports(module) for module in modules}
    sync = sys.modules["quorate.sync"]
    exported[sync] = sorted((dict(exported[sync]) | blocking_classes()).items())
    for module, values in exported.items():
        for _name, value in values:
            owners.setdefault(id(value), module.__name__)
    found = {}
    described: set[type] = set()  # their methods are not repeated for subclasses
    for module, values in exported.items():
        parts, handles = [], []
        for name, value in values:
            if owners[id(value)] == module.__name__ and (inspect.isclass(value) or inspect.isroutine(value)):
                parts += section(name, value, handles, described)
        for kind in handles:  # grows meanwhile
            if id(kind) not in owners:
                owners[id(kind)] = module.__name__
                parts += section(kind.__name__, kind, handles, described)
        found[module.__name__] = "\n\n".join([f"# {module.__name__}", introduction(module), *parts]) + "\n"
    return found


if __name__ == "__main__":
    settings.configure()  # the backends cannot be imported without settings
    django.setup()
    folder = Path(sys.argv[1])
    folder.mkdir(exist_ok=True)
    for module_name, page in pages().items():
        (folder / f"{module_name}.myst").write_text(page, encoding="utf-8")
