"""Each module gets a cluster of its own, and each test an empty place for the chart in it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import programs
from tests.cluster.cluster import Cluster
from tests.cluster.images import strew_image
from tests.cluster.release import IMAGE_TAG, REPOSITORY, Release


@pytest.fixture(scope="module")
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """Two machines in the module's NETWORK, and a registry with strew's image."""
    programs.skip_without_support()
    cache = request.config.cache
    unpacked, image = programs.unpacked(cache.mkdir("cluster")), strew_image(cache)
    with Cluster(tmp_path_factory.mktemp("cluster"), unpacked, request.module.NETWORK) as cluster:
        cluster.upload(image, f"{REPOSITORY}:{IMAGE_TAG}")
        yield cluster


@pytest.fixture
def release(cluster: Cluster, tmp_path: Path) -> Iterator[Release]:
    release = Release(cluster, tmp_path)
    release.prepare()
    yield release
    print(cluster.describe())  # pytest shows it if the test has failed
    release.remove()
