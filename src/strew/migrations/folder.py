"""The steps that convert a data folder. All releases up to 0.3.0 have left format 1."""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from strew.logs import Logger
from strew.migrations import contents, databases, files
from strew.store.system.folder_format import FORMAT, save_format

STEPS: Final[dict[int, Callable[[Path], None]]] = {
    2: databases.complete_index,
    3: databases.join_tables_of_names,
    4: files.shut_out_others,
    5: files.save_fleet_state,
    6: files.give_tokens_their_owner,
    7: files.complete_followers,
    8: files.correct_ratios,
    9: contents.shorten_hidden_names,
    10: contents.record_interrupted_swaps,
    11: contents.move_doors_into_cache,
    12: contents.delete_imports,
    13: files.mark_unlocked,
}
"""Each step by the format that it leaves. The last is strew.store.system.folder_format.FORMAT."""

_log = Logger(__name__)


def migrate(folder: Path, found: int) -> None:
    """Run the steps that follow the format `found`. The caller has the folder's lock. Raises
    DiskError or OSError if one fails; the next call goes on with that one.

    The databases get the new number first, because 0.3.0 and earlier look only there. So no release
    starts on a folder that is partly converted."""
    _log.info("converting the data folder", folder=str(folder), found=found, format=FORMAT)
    save_format(folder, found)  # the file has a higher one if a database was restored
    databases.stamp(folder)
    for number in range(found + 1, FORMAT + 1):
        STEPS[number](folder)
        save_format(folder, number)
