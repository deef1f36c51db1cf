"""How `strew get` and `strew cp` put an artifact at a target that may have other files."""
