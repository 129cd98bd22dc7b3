"""Keeps freezegun from importing all of Quorate. Each module makes the stage and each run of a search slower."""

from typing import Any

from quorate.races.finder.clients import wrap
from quorate.races.patching import when_imported


def keep_imports_lazy() -> None:
    """Show freezegun only the loaded names of our modules. It reads each name that `dir` lists."""

    def attributes_of(real: Any, module: Any) -> Any:
        is_own = str(getattr(module, "__name__", "")).partition(".")[0] == "quorate"
        return list(vars(module).items()) if is_own else real(module)

    def install(module: Any) -> None:
        if hasattr(module, "_get_module_attributes"):
            wrap(module, "_get_module_attributes", attributes_of)

    when_imported("freezegun.api", install)
