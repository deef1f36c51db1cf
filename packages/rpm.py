"""The package for Fedora and its relatives."""

import subprocess
from pathlib import Path

from packages import scripts
from packages.manpage import SUMMARY
from packages.tree import AFTER_PYTHONS, PYTHONS, VERSION

SPEC = """\
Name: strew
Version: {version}
Release: {release}
Summary: {summary}
License: Apache-2.0
AutoReqProv: no
Requires: ((python3 >= {first} with python3 < {after}) or python3.12 or python3.11)
Requires: libstdc++.so.6()(64bit)
Recommends: ca-certificates
Requires(post): /usr/sbin/useradd, findutils

%description
A file is published under a name. Every machine that follows the name fetches
the file, verifies it, puts it in place, and passes on what it has to others.

%install
cp -a {tree}/. %{{buildroot}}

%files
%dir /etc/strew
%config(noreplace) %verify(not group) /etc/strew/*
/usr/bin/strew
/usr/lib/strew
/usr/lib/systemd/system/*
/usr/share/bash-completion/completions/strew
/usr/share/fish/vendor_completions.d/strew.fish
/usr/share/zsh/site-functions/_strew
/usr/share/strew
%doc /usr/share/doc/strew
%doc /usr/share/man/man1/strew.1.gz

%posttrans
{after_installation}
%transfiletriggerin -- /usr/bin/python3
{after_installation}
%preun
if [ "$1" = 0 ]; then
{stop}{remove_compiled}fi

%postun
{reload}
"""

CHOOSE_PYTHON = """\
fits='import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))'
for python in python3 python3.12 python3.11; do
  if /usr/bin/$python -c "$fits" 2>/dev/null; then
    ln -sfn /usr/bin/$python /usr/lib/strew/bin/python
    break
  fi
done
"""
"""Takes the first of PYTHONS that it finds. The system's own may be too old, as in RHEL 9, or too
new."""

MACROS = {
    "__os_install_post": "%{nil}",  # it strips and compiles with tools of this machine
    "debug_package": "%{nil}",
    "_build_id_links": "none",
    "_buildhost": "localhost",
    "use_source_date_epoch_as_buildtime": "1",
    "clamp_mtime_to_source_date_epoch": "1",
    "_binary_payload": "w12.zstdio",
    "_build_name_fmt": "%%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm",
}


def build(tree: Path, into: Path, *, machine: str, release: int) -> Path:
    """Pack `tree` and return the path of the package. Works in a folder beside the tree."""
    folder = tree.with_name(f"rpm-{release}")
    folder.mkdir()
    spec = folder / "strew.spec"
    text = SPEC.format(
        version=VERSION,
        release=release,
        summary=SUMMARY,
        first=PYTHONS[0],
        after=AFTER_PYTHONS,
        tree=tree,
        after_installation=CHOOSE_PYTHON + scripts.AFTER_INSTALLATION,
        stop=scripts.STOP,
        remove_compiled=scripts.REMOVE_COMPILED,
        reload=scripts.RELOAD,
    )
    spec.write_text(text)
    macros = MACROS | {"_topdir": str(folder), "_rpmdir": str(into)}
    defines = [f"--define={name} {value}" for name, value in macros.items()]
    command: list[str | Path] = [
        "rpmbuild",
        "-bb",
        "--quiet",
        f"--target={machine}-linux",
        *defines,
        spec,
    ]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return into / f"strew-{VERSION}-{release}.{machine}.rpm"
