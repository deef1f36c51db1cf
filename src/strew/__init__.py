"""strew: peer-to-peer distribution of large files.

The public API is what `__all__` lists here and in `strew.aio`, `list`, `strew.fleet.FleetKey`, and
the protocol `strew://` of fsspec; see docs/python.md. **All other modules and names are internal**,
and change without notice. `list` is not in `__all__`, as `import *` would replace Python's own.

Each function documents the errors that are its own, and `Options` those that any call can raise.
Errors of strew are subclasses of `StrewError`.

Names are imported when they are first used: every command imports this module.
"""

try:
    from strew._version import __version__ as __version__
except ImportError:  # a source tree, not a package
    from strew.version import source_version

    __version__ = source_version()

TYPE_CHECKING = False  # importing `typing` takes longer than all the rest
if TYPE_CHECKING:
    from strew import aio
    from strew.errors import (
        CallerError,
        ConfigurationError,
        DeadlineExceededError,
        DeniedError,
        DiskError,
        InputChangedError,
        IntegrityError,
        NotFoundError,
        OperatorError,
        PartialError,
        PeerError,
        ProtocolError,
        StrewError,
        UnavailableError,
        UsageError,
    )
    from strew.library.file import File
    from strew.library.functions import (
        activate,
        get,
        open,
        push,
        remove,
        share,
        sharing,
        status,
        wait_for,
    )
    from strew.library.functions import list as list
    from strew.library.options import Options
    from strew.library.results import (
        Activated,
        Arrived,
        AwayNode,
        Fetched,
        NodeStatus,
        Progress,
        Published,
        Pushed,
        Status,
        Wave,
    )

__all__ = [
    "Activated",
    "Arrived",
    "AwayNode",
    "CallerError",
    "ConfigurationError",
    "DeadlineExceededError",
    "DeniedError",
    "DiskError",
    "Fetched",
    "File",
    "InputChangedError",
    "IntegrityError",
    "NodeStatus",
    "NotFoundError",
    "OperatorError",
    "Options",
    "PartialError",
    "PeerError",
    "Progress",
    "ProtocolError",
    "Published",
    "Pushed",
    "Status",
    "StrewError",
    "UnavailableError",
    "UsageError",
    "Wave",
    "activate",
    "aio",
    "get",
    "open",
    "push",
    "remove",
    "share",
    "sharing",
    "status",
    "wait_for",
]

if not TYPE_CHECKING:  # type checkers would accept any name

    def __getattr__(name: str) -> object:
        from importlib import import_module

        if name in ("aio", "errors", "fleet"):
            return import_module(f"strew.{name}")
        if name not in __all__ and name != "list":
            raise AttributeError(f"module 'strew' has no attribute {name!r}")
        module = {"File": "library.file", "Options": "library.options"}.get(name, "library.results")
        if name.islower() or name.endswith("Error"):
            module = "library.functions" if name.islower() else "errors"
        value = globals()[name] = getattr(import_module(f"strew.{module}"), name)
        return value

    def __dir__() -> "tuple[str, ...]":
        return (*__all__, "list", "__version__")
