"""The conformance test of the OCI Distribution Specification, for a registry that is only read.
It runs if its program, `conformance`, is on PATH."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from strew.content.image import as_path
from tests.mirrors.pulls import site_in
from tests.mirrors.registry import Blob, image, index
from tests.support.processes import PATIENCE_S

pytestmark = [pytest.mark.slow, pytest.mark.system]

DISABLED = ("PUSH", "BLOBS_DELETE", "MANIFESTS_DELETE", "TAGS_DELETE", "REFERRER")
"""The mirror passes requests for referrers on, and docker-registry has none."""


@pytest.mark.skipif(shutil.which("conformance") is None, reason="conformance is not on PATH")
def test_the_mirror_conforms_for_pulls(tmp_path: Path) -> None:
    with site_in(tmp_path) as site:
        platforms = [image(site.layer(), architecture=name) for name in ("amd64", "arm64")]
        tags = {
            "1": image(site.layer(), site.layer(1000)),
            "index": index(*platforms),
            "no-layers": image(),
        }
        app, empty = site.app(tags["1"]), Blob(b"")
        for tag, manifest in tags.items():
            site.push(app._replace(tag=tag, manifest=manifest))
        site.registry.upload(app.repository, empty)
        manifests = [*tags.values(), *platforms]
        blobs = [empty, *(blob for manifest in manifests for blob in manifest.blobs)]
        settings = {
            "REGISTRY": site.node("node").at,
            "TLS": "disabled",
            "REPO1": f"{as_path(app.registry)}/{app.repository}",
            "REPO2": f"{as_path(app.registry)}/other",
            "RO_DATA_TAGS": " ".join(tags),
            "RO_DATA_MANIFESTS": " ".join(manifest.digest for manifest in manifests),
            "RO_DATA_BLOBS": " ".join(blob.digest for blob in blobs),
            "API_BLOBS_DIGEST_HEADER": "true",
            **{f"API_{name}": "false" for name in DISABLED},
        }
        done = subprocess.run(
            [shutil.which("conformance") or ""],
            env={f"OCI_{name}": value for name, value in settings.items()},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )
    # not its exit code: where it may not push, it crashes after this report
    counts = {name: int(count) for name, count in re.findall(r"  (\w+)\.+: +(\d+)\n", done.stdout)}
    print(counts)
    assert (counts["FAIL"], counts["Error"], counts["Skip"]) == (0, 0, 0), done.stdout
    assert counts["Pass"] >= 2 * (len(tags) + len(manifests) + len(blobs))
