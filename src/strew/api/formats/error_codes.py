"""The errors that processes name to each other by their codes."""

from strew.errors import (
    ConfigurationError,
    CutOffError,
    DatabaseAwayError,
    DeniedError,
    DiskError,
    InputChangedError,
    IntegrityError,
    NotFoundError,
    ProtocolError,
    StrewError,
    UnavailableError,
    UsageError,
)

_BY_CODE: dict[str, type[StrewError]] = {
    kind.code: kind
    for kind in (
        UsageError,
        NotFoundError,
        ConfigurationError,
        InputChangedError,
        IntegrityError,
        ProtocolError,
        UnavailableError,
        CutOffError,
        DatabaseAwayError,
        DeniedError,
        DiskError,
    )
}


def error_kind(code: str, unknown: type[StrewError] = UnavailableError) -> type[StrewError]:
    """The error that another process names by its code, or `unknown` for any other code."""
    return _BY_CODE.get(code, unknown)
