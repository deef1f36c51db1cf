"""Renders the Helm chart."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import yaml

from tests.deploy.scraping import DEPLOY
from tests.support.programs import program

CHART = DEPLOY / "helm/strew"

Manifests = dict[tuple[str, str], dict[str, Any]]


def helm(
    *words: str | Path, values: dict[str, Any] | None = None
) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [program("helm"), *words, "--values", "-"],
        input=json.dumps(values or {}),
        capture_output=True,
        text=True,
    )


def rendered(values: dict[str, Any] | None = None, chart: Path = CHART) -> Manifests:
    """Every object by kind and name."""
    done = helm("template", "strew", chart, "--namespace", "files", values=values)
    assert done.returncode == 0, done.stderr
    found = [manifest for manifest in yaml.load_all(done.stdout, yaml.CSafeLoader) if manifest]
    manifests = {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in found}
    assert len(manifests) == len(found)
    return manifests


def templates(values: dict[str, Any], chart: Path = CHART) -> list[dict[str, Any]]:
    """The templates of the pods of serve and of a node."""
    manifests = rendered(values, chart)
    workloads = (manifests["StatefulSet", "strew-serve"], manifests["DaemonSet", "strew-node"])
    return [workload["spec"]["template"] for workload in workloads]


def pods(values: dict[str, Any]) -> list[dict[str, Any]]:
    """The specifications of the pods of serve and of a node."""
    return [template["spec"] for template in templates(values)]
