"""Prints pip's constraints for the stage of `make test-all` with the oldest libraries.

Dependencies of users get the minimum that pyproject.toml declares, test tools their version in
constraints.txt. pip chooses the rest.
"""

import re
import tomllib
from pathlib import Path

ROOT = Path(__file__).parents[2]
USED = ("top", "otel", "postgres", "csi")
"""Extras that users install."""


def constraints() -> list[str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    declared = [
        *project["dependencies"],
        *(requirement for extra in USED for requirement in extras[extra]),
    ]
    tested = dict(re.findall(r"^([\w.-]+)==(\S+)", (ROOT / "constraints.txt").read_text(), re.M))
    tools = {re.split(r"[>\[]", requirement)[0] for requirement in extras["test"]}
    # pip takes no extras in constraints: "psycopg[binary]" pins psycopg, which pins the other
    return [re.sub(r"\[.*\]", "", requirement).replace(">=", "==") for requirement in declared] + [
        f"{name}=={tested[name]}" for name in sorted(tools)
    ]


if __name__ == "__main__":
    print("\n".join(constraints()))
