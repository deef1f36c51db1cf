"""Types the commands of docs/kubernetes.md in a cluster."""

import shutil
import sys
from pathlib import Path

from tests.cluster.cluster import IDLE_IMAGE, REGISTRY, Cluster
from tests.cluster.images import ROOT
from tests.cluster.release import CHARTS, IMAGE_TAG, REPOSITORY, TIMEOUT
from tests.docs.pages import PAGES, lines_missing, steps_in

BEGIN = f"""
set -euo pipefail
exec 2>&1
trap 'kill $(jobs -p) 2> /dev/null || true' EXIT
git() {{ command git -C {ROOT} "$@"; }}
strew() {{ PYTHONPATH={ROOT}/src {sys.executable} -m strew "$@"; }}
"""

SEPARATOR = "--- next step"


def follow_guide(cluster: Cluster, folder: Path) -> None:
    """Type all commands in one shell, and compare what they print with the page."""
    shutil.copytree(CHARTS, folder / "deploy/helm")
    server = (
        shutil.copytree(ROOT / "deploy/kubernetes", folder / "deploy/kubernetes") / "server.yaml"
    )
    server.write_text(server.read_text().replace("registry.example.org/server:1", IDLE_IMAGE))
    page = PAGES["docs/kubernetes.md"]
    steps = steps_in(page.replace("registry.example.org", REGISTRY))
    script = BEGIN + "".join(f"echo {SEPARATOR}\n{_line(step.command)}\n" for step in steps)
    try:
        printed = cluster.control.run("env", f"--chdir={folder}", "bash", "-c", script)
    finally:
        cluster.kubectl("delete", "namespace", "shop", "--ignore-not-found", TIMEOUT)
    _, *outputs = printed.split(f"{SEPARATOR}\n")
    for step, output in zip(steps, outputs, strict=True):
        print(f"$ {step.command}\n{output}")
        assert not lines_missing(step.shown, output)
        # the container that configures the runtime may start before its node
        assert "strew: warning" not in output.replace("strew: warning: no mirror for now", "")


def _line(command: str) -> str:
    """The line of the script for a command. The registry has strew's image already, because no
    Docker engine runs here, so that image only gets the tag."""
    match command.split():
        case ["docker", "build", *_]:
            return ":"
        case ["docker", "push", image]:
            copy = "skopeo --insecure-policy copy --src-tls-verify=false --dest-tls-verify=false"
            return f"{copy} docker://{REPOSITORY}:{IMAGE_TAG} docker://{image}"
        case ["kubectl", "port-forward", *_, port]:
            answers = f"curl -sf --retry 60 --retry-delay 1 --retry-all-errors 127.0.0.1:{port}"
            return f"{command} > /dev/null 2>&1 & {answers}/healthz"
        case _:
            return command
