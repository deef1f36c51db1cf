"""Decides from the history of a NAME which version a rollback leaves, and where it leads.

This module does no I/O and reads no clock.
"""

from dataclasses import dataclass
from typing import NamedTuple

from strew.client.release.history import NameState, version_text
from strew.client.release.wave_progress import WaveProgress
from strew.errors import NotFoundError
from strew.protocol.history import Activation, History


@dataclass(frozen=True, slots=True)
class Rollback:
    """A request to leave what the user has called `version`: every build of a `tag`, or only that
    with this `artifact`. Without a version, the history says what to leave; for `further` see
    History.repeats_rollback. An activation that has `failed` is undone."""

    name: str
    artifact: str = ""
    tag: str = ""
    version: str = ""
    further: bool = False
    failed: WaveProgress | None = None


class RollbackChoice(NamedTuple):
    """A rollback from `left` to `target`. If it `has_begun`, the target is the active version."""

    left: Activation
    target: Activation
    has_begun: bool = False


def choose_rollback(
    request: Rollback, state: NameState, chosen: RollbackChoice | None = None
) -> RollbackChoice | None:
    """What a request means in this state. None if its version was rolled back, and other changes
    have followed. A command that has `chosen` a way before, and was refused, never takes another.

    Raises NotFoundError if the version is not active, or there is nothing to return to."""
    name, history = request.name, state.history
    last, left = history.last, history.left
    if last is None or (request.further and state.problem):
        # the pointers do not say which version a rollback has left
        raise _no_target_error(name, history, state.problem)
    if chosen is not None and last.is_of(*chosen.target.build) and not last.partial:
        return RollbackChoice(chosen.left, last, has_begun=True)
    if request.version and (own := history.last_of(request.artifact, request.tag)) is not last:
        if own is None or not (own.rolled_back or (own is left and own.leaving)):
            raise _not_active(name, request.version, last)
        return RollbackChoice(own, last, has_begun=True) if own is left else None
    if chosen is not None and not last.is_of(*chosen.left.build):
        raise _not_active(name, version_text(name, chosen.left), last)
    if (
        not request.version
        and left is not None
        and history.repeats_rollback(further=request.further)
    ):
        return RollbackChoice(left, last, has_begun=True)
    if request.failed is not None:
        target = history.before_rollout()
    elif request.version:
        target = history.before_tag()
        if target is None and history.rollback_target() is not None:
            raise NotFoundError(
                f"nothing was changed: only earlier builds of {request.version} are left",
                hint=f"'strew rollback {name} --further' goes to the last of them",
            )
    else:
        target = history.rollback_target()
    if target is None:
        raise _no_target_error(name, history, state.problem)
    return RollbackChoice(last, target)


def _not_active(name: str, version: str, last: Activation) -> NotFoundError:
    active, where = version_text(name, last), " on some waves" * last.partial
    return NotFoundError(
        f"nothing was changed: the version that was activated last{where} is {active}, "
        f"not {version}",
        hint=f"the tag names the version to leave, as in 'strew rollback "
        f"{active if last.tag else name}'; to go to {version}, run 'strew activate {version}'",
    )


def _no_target_error(name: str, history: History, problem: str) -> NotFoundError:
    message, hint = f"no earlier version of {name} is known", "choose one: strew activate NAME:TAG"
    if problem:
        message += f": {problem}"
    elif len({entry.build for entry in history.activations}) > 1:
        message += " that has other files, and has not failed, been removed or been rolled back"
        hint = f"'strew show {name} --history' lists them; {hint}"
    return NotFoundError(message, hint=hint)
