"""Compiles the templates of Django in the stage. Each run is a fork, and would otherwise compile them again."""

import contextlib
import sys
from collections.abc import Iterable
from typing import Any

from quorate.races.points import has_django


def _engines() -> list[Any]:
    """Return the engines of the settings, and the one that renders forms."""
    if not has_django() or "django.template.loaders.cached" not in sys.modules:
        return []
    from django.forms.renderers import get_default_renderer
    from django.template import engines

    backends: list[Any] = [*engines.all(), getattr(get_default_renderer(), "engine", None)]
    return [backend.engine for backend in backends if hasattr(backend, "engine")]


def compiled_templates() -> list[tuple[int, str]]:
    """Return the number of the engine and the name of each template that this process has compiled."""
    return [
        (number, template.name)
        for number, engine in enumerate(_engines())
        for loader in vars(engine).get("template_loaders", ())
        for template in getattr(loader, "get_template_cache", {}).values()
        if hasattr(template, "nodelist")
    ]


def compile_templates(templates: Iterable[tuple[int, str]]) -> None:
    """Compile what another process has compiled."""
    engines = _engines()
    for number, name in templates:
        with contextlib.suppress(Exception):  # the runs will raise the same
            engines[number].get_template(name)
