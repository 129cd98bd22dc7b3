"""Adds the modules of compile_hot.py to the wheel if HATCH_BUILD_HOOKS_ENABLE=1."""

import runpy
import shutil
import tempfile
from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CompiledCheckers(BuildHookInterface):
    def initialize(self, version: str, build_data: dict) -> None:
        self.copy = tempfile.TemporaryDirectory()
        source = shutil.copytree(Path(self.root, "src"), Path(self.copy.name, "src"))
        for path in runpy.run_path(f"{self.root}/tools/compile_hot.py")["build"](source):
            build_data["force_include"][str(path)] = str(path.relative_to(source))
        build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, version: str, build_data: dict, artifact_path: str) -> None:
        self.copy.cleanup()
