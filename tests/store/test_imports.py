"""The package has no import circle, and its folders keep the order that it documents."""

import ast
import re
from graphlib import TopologicalSorter
from pathlib import Path

import strew.store

ROOT = Path(strew.store.__file__).parent
MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in ROOT.rglob("*.py")
    if path != ROOT / "__init__.py"
}


def imports_of(module: str) -> set[str]:
    """The store's modules that one imports, also inside functions and for type names."""
    names = set()
    for node in ast.walk(ast.parse(MODULES[module].read_text())):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"{module} has a relative import"
            names |= {node.module, *(f"{node.module}.{alias.name}" for alias in node.names)}
    return {other for other in MODULES if f"strew.store.{other}" in names}


IMPORTS = {module: imports_of(module) for module in MODULES}


def test_the_modules_have_no_circle() -> None:
    order = list(TopologicalSorter(IMPORTS).static_order())
    assert order.index("chunks.copy") < order.index("index.catalogue") < order.index("disk")


def test_each_folder_imports_only_those_that_are_listed_before_it() -> None:
    order = re.findall(r"^    (\w+)  ", (ROOT / "__init__.py").read_text(), re.MULTILINE)
    assert sorted(order) == sorted({module.partition(".")[0] for module in MODULES})
    rank = {module: order.index(module.partition(".")[0]) for module in MODULES}
    assert [(a, b) for a in MODULES for b in IMPORTS[a] if rank[b] > rank[a]] == []
