"""Where a machine keeps the certificate that it got from the tracker's authority: the folder `tls`
in its data folder. Importing this module is quick."""

from pathlib import Path

from strew.security.certificates.pem import TlsFiles

OWN_FOLDER = "tls"
CERTIFICATE_FILE = "own.pem"


def files_in(folder: Path) -> TlsFiles:
    """The places of the files in a data folder, whether they exist or not."""
    own = folder / OWN_FOLDER
    return TlsFiles(own / "ca.pem", own / CERTIFICATE_FILE, own / "own.key")


def has_enrolled(folder: Path) -> bool:
    """Whether a data folder has a certificate that this user can read. It may have expired."""
    try:
        return (folder / OWN_FOLDER / CERTIFICATE_FILE).is_file()
    except OSError:
        return False
