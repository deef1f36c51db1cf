"""The image, built and run without a container engine: the steps of the Dockerfile in folders with
Debian in them, then its processes as the image starts them, with a read-only root file system."""

from __future__ import annotations

import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.deploy.image import build_image

ROOT = Path(__file__).parents[2]

pytestmark = [pytest.mark.system, pytest.mark.slow, pytest.mark.timeout(1800)]

APART = ("unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "bash", "-euc")

INSIDE = """
root=$0
mount --bind "$root" "$root"
owner="uid=${OWNER%:*},gid=${OWNER#*:}"
for volume in $VOLUMES; do mount -t tmpfs -o "$owner" none "$root$volume"; done
mount -t tmpfs none "$root/tmp"
mount -t proc proc "$root/proc"
mount --bind /dev "$root/dev"
mount -o remount,bind,ro "$root"
ip link set lo up
exec setpriv --no-new-privs /usr/sbin/chroot --userspec="$OWNER" "$root" /bin/bash -euo pipefail
"""

JOB = """
if touch /opt/strew/x 2>/dev/null; then echo "the root file system is writable"; exit 1; fi
test "$(id -u)" != 0
python3 -c 'import botocore.session, opentelemetry.sdk, psycopg, textual'
python3 -c 'import anycrc, azure.identity, google.auth'
test -s /etc/ssl/certs/ca-certificates.crt
test -s /usr/share/doc/strew/docs/troubleshooting.md
ENTRYPOINT serve > /tmp/serve.out 2> /tmp/serve.err & serve=$!
healthy() { HEALTHCHECK; }
for i in $(seq 600); do healthy && break; sleep 0.1; done
healthy
token=$(ENTRYPOINT token new --role join)
STREW_DATA=/data/node STREW_JOIN_TOKEN=$token ENTRYPOINT node \
    --join 127.0.0.1 --follow 'app:*' > /tmp/node.out 2> /tmp/node.err & node=$!
head -c 20000000 /dev/urandom > /tmp/app.bin
ENTRYPOINT push /tmp/app.bin app:1 --wait --expect 1
cmp /tmp/app.bin /files/app.bin
kill -s SIGNAL $node $serve
wait $node
wait $serve
if healthy; then echo "healthy though nothing runs"; exit 1; fi
echo all is well
"""
"""A tracker, a node and a push, as three containers on one machine."""


def test_the_image_is_built_and_does_its_job(tmp_path: Path, cache: pytest.Cache) -> None:
    try:
        image = build_image(ROOT, tmp_path, cache)
        job = JOB.replace("ENTRYPOINT", shlex.join(image.entrypoint))
        job = job.replace("HEALTHCHECK", shlex.join(image.healthcheck))
        done = subprocess.run(
            [*APART, INSIDE, str(image.root)],
            input=job.replace("SIGNAL", image.stopsignal.removeprefix("SIG")),
            env=image.env | {"VOLUMES": " ".join(image.volumes), "OWNER": image.user},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=600,
        )
        assert done.returncode == 0 and "all is well" in done.stdout, done.stdout[-4000:]
    finally:
        for root in tmp_path.iterdir():
            shutil.rmtree(root, ignore_errors=True)
