"""The side of `strew cp` on each host, for as long as it needs no node."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import stat
import sys
from collections.abc import Callable
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Final

from strew.client.copy.login import blocks
from strew.client.copy.login.channel import Channel, NodeWanted
from strew.client.copy.login.host_limits import Limits, has_settings
from strew.client.copy.login.listed import Listed
from strew.client.copy.login.stage_lock import locked, opened_stage, stage_of
from strew.client.copy.order import Order
from strew.content.paths import printable
from strew.errors import NoRoomError, StrewError
from strew.protocol_number import OWN
from strew.store.merge import messages, staging
from strew.store.merge.change_set import ChangeSet
from strew.store.merge.merging import Merging
from strew.store.merge.rules import Merged
from strew.store.merge.survey import Survey
from strew.store.merge.target_paths import TargetPaths, without_new_folders
from strew.store.merge.tree import Tree, naming_paths
from strew.store.merge.unfinished import continues_in, hold_back
from strew.store.system.own_writes import OwnWrites
from strew.store.system.posix import as_disk_errors, free_bytes_at, no_room_error
from strew.store.system.room import UNLIMITED, Room
from strew.store.target.hidden import parts_for

_ENDING: Final = (signal.SIGHUP, signal.SIGTERM)


def serve(load_limits: Callable[[], Limits] | None) -> int | bytes:
    """Carry out the order on standard input, and exit, or return the exit code. If it needs a node,
    return the line of the order instead; empty if that is yet to come. `load_limits` is None on a
    host without strew."""
    if stat.S_IFMT(os.fstat(0).st_mode) not in (stat.S_IFIFO, stat.S_IFSOCK):
        return b""  # a terminal may change binary data
    channel = Channel()
    handlers = [
        signal.signal(number, lambda number, _: sys.exit(128 + number)) for number in _ENDING
    ]
    try:
        with channel.beating():
            channel.say("ready", protocol=OWN.text, has_node=False)
            line = channel.line().strip()
            if not line or (order := Order.read(line)).ticket:
                return line
            channel.listen()
            _Receiving(order, channel, load_limits).run()
    except NodeWanted:
        return b""
    except (EOFError, BrokenPipeError):
        pass
    except StrewError as error:
        with contextlib.suppress(BrokenPipeError):
            channel.say("error", code=error.code, message=error.message, hint=error.hint)
        return error.exit_code
    finally:
        for number, handler in zip(_ENDING, handlers):
            signal.signal(number, handler)
    return 0


class _Receiving:
    """One order. Its methods raise StrewError, and what the channel raises."""

    def __init__(
        self, order: Order, channel: Channel, load_limits: Callable[[], Limits] | None
    ) -> None:
        self._order, self._channel, self._load_limits = order, channel, load_limits
        self._needed_bytes = 0
        """The size of the files that a dry run would write."""

    def run(self) -> None:
        order = self._order
        order.require_rights()
        if (own := order.source_at_target()) is not None:
            self._report(self._as_source(own), os.path.realpath(own), Merged(), [])
            return
        target = order.target(os.fsdecode(order.name), is_tree=order.is_tree)
        with (
            as_disk_errors("update", target),
            naming_paths(target),
            without_new_folders(target.parent),
        ):
            listed, change_set = self._compare(target)
            if order.rules.is_dry_run:
                continues = partial(blocks.continues, change_set.survey, self._channel)
                self._hold_back(change_set, continues)
                notes = messages.of_merge(change_set, None)
                self._needed_bytes = change_set.new_bytes
            else:
                listed, change_set, notes = self._merge(target, listed, change_set)
        self._report(listed, change_set.survey.place.root, change_set.summary(), notes)
        os._exit(0)  # nothing is left to do, and freeing the lists would take a tenth of the time

    def _as_source(self, target: Path) -> Listed:
        source, channel = self._order.source, self._channel
        assert source is not None
        channel.ask("list")
        _, listed = channel.answer(), Listed(channel.answer(), b"")
        channel.ask("stamp")
        rules = replace(self._order.rules, unfinished=self._unfinished())
        replace(source, stamp=channel.answer()).require_files(target, listed, rules)
        return listed

    def _unfinished(self) -> tuple[bytes, ...]:
        return tuple(filter(None, self._channel.answer().split(b"\0")))

    def _hold_back(self, change_set: ChangeSet, continues: Callable[[int, int], bool]) -> None:
        if any(change_set.actions[index] != "add" for index in change_set.new):
            self._channel.ask("unfinished")
            hold_back(change_set, self._unfinished(), continues)

    def _compare(self, target: Path) -> tuple[Listed, ChangeSet]:
        order, channel = self._order, self._channel
        place = TargetPaths.of(target, is_tree=order.is_tree)
        survey = Survey(place, order.rules, is_tree=order.is_tree)
        record, is_real = survey.mark.record, not order.rules.is_dry_run
        has_parts = any(set(parts_for(anchor)) - {stage_of(place)} for anchor in place.anchors)
        channel.ask(
            "list",
            former="" if order.rules.reads_all else record.artifact,
            has_manifest=bool(record.manifest),
            keeps_manifest=is_real and order.is_tree,
            needs_all=is_real and not any(map(os.path.lexists, (place.root, stage_of(place)))),
            needs_node=is_real and (has_parts or (self._load_limits is None and has_settings())),
        )
        survey.list_ahead(channel.has_answer)
        if not (answer := channel.answer()):
            channel.ask("manifest", record.manifest)
            answer = channel.answer()
        doubts, spared, has_manifest = json.loads(answer)
        listed = Listed(channel.answer(), channel.answer() if has_manifest else record.manifest)
        survey.rules = replace(survey.rules, spared=tuple(map(bytes.fromhex, spared)))
        survey.compare(listed, channel.step)
        blocks.decide(survey, None if doubts is None else dict(doubts), channel)
        return listed, ChangeSet(survey)

    def _merge(
        self, target: Path, listed: Listed, change_set: ChangeSet
    ) -> tuple[Listed, ChangeSet, list[str]]:
        place, notes = change_set.survey.place, None
        if (
            change_set.has_new_entries
            or change_set.leaving
            or os.path.lexists(stage_of(place, "have"))
        ):
            self._order.make_folder()
            with locked(place, self._channel):
                if place.occupant() != change_set.survey.occupant:  # another copy was first
                    listed, change_set = self._compare(target)
                if change_set.has_new_entries or change_set.leaving:
                    notes = self._carry_out(change_set)
            if place.is_inside and notes is not None:  # the lock has changed the folder's time
                Merging(change_set, "", UNLIMITED).settle_root()
        return listed, change_set, self._carry_out(change_set) if notes is None else notes

    def _carry_out(self, change_set: ChangeSet) -> list[str]:
        if not change_set.has_new_entries:
            return Merging(change_set, "", UNLIMITED).carry_out()
        limits = self._load_limits() if self._load_limits and has_settings() else Limits()
        survey, room = change_set.survey, Room(limits.keep_free)
        with opened_stage(survey.place, self._channel, is_tree=survey.is_tree) as stage:
            merging = Merging(change_set, stage.root, room, stage.inode)
            try:
                with as_disk_errors("write", survey.place.root):
                    writes = self._fill(change_set, stage, room, limits.rate_bytes_per_s)
                    blocks.require_untouched(stage, writes, survey, self._channel)
                    self._hold_back(change_set, partial(continues_in, stage, change_set))
                    merging.prepare()
                    writes.compare_finished(survey.signatures)
                    blocks.require_untouched(stage, writes, survey, self._channel)
            except NoRoomError as error:
                raise messages.with_remedies(error, change_set) from None
            self._channel.step()
            return merging.carry_out()

    def _fill(
        self, change_set: ChangeSet, stage: Tree, room: Room, rate: float | None
    ) -> OwnWrites:
        with contextlib.closing(stage):
            held = staging.prune(stage, change_set)
        size_bytes, folder = change_set.new_bytes - sum(held.values()), os.path.dirname(stage.root)
        if size_bytes > (free_bytes := free_bytes_at(folder)):
            raise no_room_error(change_set.survey.place.root, size_bytes, free_bytes)
        with room.taking(folder, size_bytes), contextlib.closing(stage):
            staging.make_folders(stage, change_set)
            return blocks.fill(stage, held, change_set, self._channel, rate)

    def _report(self, listed: Listed, path: str, merged: Merged, notes: list[str]) -> None:
        """Say `fetched`, with the fields of strew.client.get.downloaded.Downloaded."""
        channel = self._channel
        channel.say(
            "fetched",
            artifact=listed.id,
            path=printable(path),
            size_bytes=listed.size_bytes,
            fetched_bytes=channel.fetched_bytes,
            reused_bytes=listed.size_bytes - self._needed_bytes - channel.fetched_bytes,
            saved_bytes=channel.saved_bytes,
            seconds=0.0,
            from_origin_ratio=float(channel.fetched_bytes > 0),
            notes=notes,
            merged=asdict(merged),
        )
