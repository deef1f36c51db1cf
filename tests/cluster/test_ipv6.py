"""The chart in a cluster that has only IPv6."""

import random

import pytest

from tests.cluster.cluster import IPV6, Cluster
from tests.cluster.release import KEY, WITH_KEY, Release, installed

pytestmark = [pytest.mark.system, pytest.mark.slow, pytest.mark.timeout(2400)]

NETWORK = IPV6


def test_machines_and_pods_get_a_file(cluster: Cluster, release: Release) -> None:
    content = random.Random(7).randbytes(5_000_000)
    release.install(WITH_KEY)
    release.push("model:v7", content, "--expect=2")
    assert all(installed(machine, "model") == content for machine in cluster.machines)

    release.give_token("model:*")
    release.start_example("token", cluster.machines[0], "model:v7")
    release.give_secret("fleet", "fleet.key", KEY)
    with_key = {"tokenSecret": None, "keySecret": "fleet"}
    release.start_example("key", cluster.machines[1], "model:v7", access=with_key)
    for pod in ("token", "key"):
        assert release.pod_has(pod, "/models/model", content)
    assert " 0 % from the origin" in release.fetch_log("token")
