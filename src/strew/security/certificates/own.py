"""Where a machine keeps the certificate that it got from the tracker's authority: the folder `tls`
in its data folder. Importing this module is quick; its functions load what they need."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from strew.security.certificates.credentials import TlsFiles

OWN_FOLDER = "tls"
CERTIFICATE_FILE = "own.pem"


def files_in(folder: Path) -> TlsFiles:
    """The places of the files in a data folder, whether they exist or not."""
    from strew.security.certificates.credentials import TlsFiles

    own = folder / OWN_FOLDER
    return TlsFiles(own / "ca.pem", own / CERTIFICATE_FILE, own / "own.key")


def has_enrolled(folder: Path) -> bool:
    """Whether a data folder has a certificate that this user can read. It may have expired."""
    try:
        return (folder / OWN_FOLDER / CERTIFICATE_FILE).is_file()
    except OSError:
        return False


def own_files(folder: Path) -> TlsFiles | None:
    """The files of a data folder, if its certificate is valid now."""
    if not has_enrolled(folder):
        return None
    from strew.security.certificates.holding import Holding

    return files_in(folder) if Holding(folder).is_valid() else None
