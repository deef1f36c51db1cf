"""The choice of Python in the script of the .rpm."""

from packages.rpm import CHOOSE_PYTHON
from packages.tree import AFTER_PYTHONS, PYTHONS


def test_it_takes_only_the_versions_for_which_it_has_libraries() -> None:
    first, after = (version.replace(".", ", ") for version in (PYTHONS[0], AFTER_PYTHONS))
    assert f"({first}) <= sys.version_info < ({after})" in CHOOSE_PYTHON
