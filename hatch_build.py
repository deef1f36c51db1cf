"""What a wheel has besides the source: its version (see src/strew/version.py), and with
STREW_COMPILE=1 the extension modules (see compile_modules.py). STREW_COMPILE_ALSO adds patterns to
those of compiled-modules.txt."""

import os
import re
import runpy
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).parent
COMPILER = ROOT / "compile_modules.py"

compiling = runpy.run_path(str(COMPILER))  # a build has no source folder on its path


class BuildHook(BuildHookInterface):
    """Adds files that are never in the source tree, where they would soon be outdated."""

    PLUGIN_NAME = "custom"

    def dependencies(self) -> list[str]:
        """mypyc, and the libraries whose types it reads, in the versions of constraints.txt.

        pip does not apply `-c` to a build, and other versions may reject the source.
        """
        if not _compiles():
            return []
        try:
            compiling["check_tools"]()  # before pip downloads anything
        except compiling["CompileError"] as error:
            sys.exit(f"{error}. Without STREW_COMPILE, strew needs no compiler.")
        pins = dict(re.findall(r"^(\S+)==(\S+)$", (ROOT / "constraints.txt").read_text(), re.M))
        libraries = [
            f"{needed.name}=={pins[needed.name]}"
            for needed in self.metadata.core.dependencies_complex.values()
            if needed.marker is None or needed.marker.evaluate()
        ]
        return [*(f"{name}=={pins[name]}" for name in ("mypy", "setuptools")), *libraries]

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        # also deleted at exit: a build that fails does not reach `finalize`
        self._scratch = tempfile.TemporaryDirectory(prefix="strew-build-")
        if version == "editable":
            return
        module = Path(self._scratch.name, "_version.py")
        module.write_text(f'__version__ = "{self.metadata.version}"\n')
        build_data["force_include"][str(module)] = "strew/_version.py"
        if _compiles():
            folder = Path(self._scratch.name, "src")
            also = os.environ.get("STREW_COMPILE_ALSO", "").split()
            command = [sys.executable, COMPILER, "--into", folder, "--also", *also]
            if subprocess.run(command, env=os.environ | {"PYTHONHASHSEED": "0"}).returncode:
                sys.exit("strew cannot be compiled. Without STREW_COMPILE, it needs no compiler.")
            for path in sorted(folder.rglob(f"*{compiling['SUFFIX']}")):
                build_data["force_include"][str(path)] = str(path.relative_to(folder))
            build_data.update(pure_python=False, infer_tag=True)

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()


def _compiles() -> bool:
    """Whether the user asks for extension modules. A free-threaded Python gets the source."""
    return os.environ.get("STREW_COMPILE", "") not in ("", "0") and not compiling["FREE_THREADED"]
