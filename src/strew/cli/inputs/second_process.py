"""The data folder of a second `strew node` or `strew serve` of one user, if --data names none."""

from dataclasses import replace

import msgspec

from strew.client.machine.data_folders import ADDRESSES_FILE
from strew.content.reference import parse_address
from strew.errors import UsageError
from strew.settings.config import Configuration, Precedence
from strew.store.inspection import StoreInspection


def with_free_folder(found: Configuration) -> Configuration:
    """The configuration with a default data folder that no process at another port uses.

    Beside a node at port 7301, one at 7302 gets the folder `node-7302`, and keeps it from then on.
    A second start at the same port stays with the folder in use, which DiskStore reports.
    """
    usual, port = found.settings.data, found.settings.listen.port
    if usual is None or not port or found.origins["data"].source is not Precedence.DEFAULT:
        return found
    own = usual.with_name(f"{usual.name}-{port}")
    # a process that could not start leaves no address
    if not (own / ADDRESSES_FILE).exists():
        try:
            address = parse_address((usual / ADDRESSES_FILE).read_text("ascii").split("\n")[0])
        except (OSError, ValueError, UsageError):
            return found  # nobody has listened yet
        if address.port == port or not StoreInspection(usual).is_in_use():
            return found
    return replace(found, settings=msgspec.structs.replace(found.settings, data=own))
