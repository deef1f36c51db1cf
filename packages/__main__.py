"""`python -m packages`: build the .deb and the .rpm in `dist`, and the index of a repository."""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from packages import deb, repository, rpm
from packages.tree import MACHINES, ROOT, Progress, lay_out
from strew.version import changed_s

DIST = ROOT / "dist"

KINDS = {"deb": deb, "rpm": rpm}


def main() -> None:
    args = _arguments()
    started_s = time.monotonic()

    def progress(step: str) -> None:
        sys.stderr.write(f"{time.monotonic() - started_s:4.0f} s  {step}\n")

    os.umask(0o022)  # which dpkg-deb wants for its own files, and a web server for all
    args.into.mkdir(parents=True, exist_ok=True)
    try:
        if args.only != "index":
            _build(args, progress)
        progress(f"{'signing' if args.sign_with else 'writing'} the index of the repository")
        repository.write_index(args.into, args.sign_with)
    except subprocess.CalledProcessError as error:  # the tool has said why
        sys.exit(f"{Path(error.cmd[0]).name} failed with exit code {error.returncode}")
    signed = f"signed by {repository.PUBLIC_KEY}" if args.sign_with else "not signed (--sign-with)"
    progress(f"done: {os.path.relpath(args.into)} is a repository, {signed}")


def _arguments() -> argparse.Namespace:
    """Parse the command line, and refuse at once what would fail after the build."""
    parser = argparse.ArgumentParser(prog="python -m packages", description=__doc__)
    parser.add_argument("--machine", choices=MACHINES, default=os.uname().machine)
    parser.add_argument("--only", choices=[*KINDS, "index"], help="index: build no package")
    parser.add_argument("--release", type=int, default=1, help="number of this build of a version")
    parser.add_argument("--into", type=Path, default=DIST, help="default: dist")
    parser.add_argument("--sign-with", metavar="KEY", help="name or id of a private key in GnuPG")
    args = parser.parse_args()
    args.into = args.into.resolve()  # rpmbuild works in another folder
    if args.machine not in MACHINES:
        parser.error(f"no packages for {args.machine}: choose one with --machine")
    if args.sign_with is not None and not repository.can_sign_with(args.sign_with):
        parser.error(f"GnuPG has no private key {args.sign_with!r}: see gpg --list-secret-keys")
    if args.only == "index" and not [
        file for kind in KINDS for file in args.into.glob(f"*.{kind}")
    ]:
        parser.error(f"there are no packages in {args.into}")
    return args


def _build(args: argparse.Namespace, progress: Progress) -> None:
    # for pip, dpkg-deb and rpmbuild, too: the same source gives the same bytes
    os.environ["SOURCE_DATE_EPOCH"] = os.environ.get("SOURCE_DATE_EPOCH") or str(changed_s())
    if args.into == DIST.resolve():  # keep one of each, so that strew_*_amd64.deb is one file
        for earlier in DIST.glob("strew*~dev*"):
            if earlier.name.endswith((f".{args.machine}.rpm", f"_{MACHINES[args.machine]}.deb")):
                earlier.unlink()
    with tempfile.TemporaryDirectory(prefix="strew-packages-") as scratch:
        tree = lay_out(Path(scratch), args.machine, progress)
        for name, kind in KINDS.items():
            if args.only in (None, name):
                progress(f"packing the .{name}")
                path = kind.build(tree, args.into, machine=args.machine, release=args.release)
                print(path, flush=True)


if __name__ == "__main__":
    main()
