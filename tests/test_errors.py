"""The error tree: one culprit each, one exit code each."""

import inspect

from strew import errors

CODES = {
    "UsageError": (2, "usage"),
    "NotFoundError": (3, "not-found"),
    "IntegrityError": (4, "integrity"),
    "UnavailableError": (5, "unavailable"),
    "DatabaseAwayError": (5, "database"),
    "CutOffError": (5, "cut-off"),
    "DeniedError": (6, "denied"),
    "DiskError": (7, "disk"),
    "NoRoomError": (7, "disk"),
    "InUseError": (7, "disk"),
    "PartialError": (8, "partial"),
    "ConfigurationError": (9, "configuration"),
    "DeadlineExceededError": (10, "deadline"),
    "InputChangedError": (1, "changed"),
    "ProtocolError": (1, "protocol"),
}
BRANCHES = (errors.CallerError, errors.PeerError, errors.OperatorError)
ERRORS = {
    name: error
    for name, error in inspect.getmembers(errors, inspect.isclass)
    if issubclass(error, errors.StrewError) and error not in (errors.StrewError, *BRANCHES)
}


def test_exit_codes_are_the_promised_ones() -> None:
    assert {name: (error.exit_code, error.code) for name, error in ERRORS.items()} == CODES


def test_each_error_has_exactly_one_culprit() -> None:
    for name, error in ERRORS.items():
        assert sum(issubclass(error, branch) for branch in BRANCHES) == 1, name


def test_text_is_message_then_remedy() -> None:
    assert str(errors.DiskError("disk is full", hint="free 3 B")) == "disk is full (free 3 B)"
    assert str(errors.DiskError("disk is full")) == "disk is full"


def test_a_hint_names_the_manual_of_packages_and_of_pip() -> None:
    error = errors.UsageError("no key", hint=errors.see_manual("docs/access.md", "Fleet key"))
    assert error.hint == (
        "see 'Fleet key' in /usr/share/doc/strew/docs/access.md, "
        "or with pip in VENV/share/doc/strew"
    )
