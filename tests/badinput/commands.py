"""What a command must print when it refuses its input."""

from tests.support.processes import Done


def refused(done: Done, code: int, *parts: str) -> None:
    """One line on stderr with these parts in it, nothing on stdout, and the exit code."""
    assert (done.code, done.out) == (code, ""), (done.code, done.out, done.err)
    assert done.err.startswith("strew: ") and done.err.endswith("\n"), done.err
    line = done.err[:-1]
    assert "\n" not in line and line.isprintable() and len(line) < 600, done.err
    for part in parts:
        assert part in line, line
