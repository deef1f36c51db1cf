"""Regular expressions that are compiled at their first use. A command uses few of those in its
modules, and compiling them all would take a twentieth of its start."""

import re
from typing import Any, AnyStr, cast


class LateRegex:
    """Stands for a compiled expression. Call its methods; the functions of `re` do not take it."""

    def __init__(self, pattern: Any, flags: int) -> None:
        self.pattern, self._flags = pattern, flags

    def __getattr__(self, name: str) -> Any:
        value = vars(self)[name] = getattr(re.compile(self.pattern, self._flags), name)
        return value


def regex(pattern: AnyStr, flags: int = 0) -> "re.Pattern[AnyStr]":
    """`re.compile`, for a constant of a module."""
    return cast("re.Pattern[AnyStr]", LateRegex(pattern, flags))
