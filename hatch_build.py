"""Adds its version to a wheel (see src/strew/version.py)."""

import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class BuildHook(BuildHookInterface):
    """Adds a file that is never in the source tree, where it would soon be outdated."""

    PLUGIN_NAME = "custom"

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        # also deleted at exit: a build that fails does not reach `finalize`
        self._scratch = tempfile.TemporaryDirectory(prefix="strew-build-")
        if version == "editable":
            return
        module = Path(self._scratch.name, "_version.py")
        module.write_text(f'__version__ = "{self.metadata.version}"\n')
        build_data["force_include"][str(module)] = "strew/_version.py"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()
