"""A question that gets no answer does not count as the answer "no"."""

import os
from pathlib import Path

import pytest

from strew.errors import UnavailableError
from strew.mirrors.runtimes.clients import client_of
from strew.mirrors.runtimes.containerd import Containerd
from strew.mirrors.runtimes.docker import Docker
from strew.mirrors.runtimes.files import RuntimeFiles
from tests.mirrors.runtimes.files import CONFIG, MIRROR, URL, write


@pytest.mark.parametrize(
    "said", ["Error response from daemon: No such image: app:1", "context deadline exceeded"]
)
def test_a_check_deletes_an_image_only_if_docker_did_not_have_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, said: str
) -> None:
    (tmp_path / "docker").write_text(
        f'#!/bin/sh\necho "$*" >> {tmp_path}/calls\necho {URL}/\n'
        f'if [ "$2" = inspect ]; then echo {said} >&2; exit 1; fi\n'
    )
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    client = client_of(Docker(RuntimeFiles(tmp_path)), MIRROR)
    assert client is not None
    if "No such" in said:
        client.pull("app:1", 60.0)
    else:
        with pytest.raises(UnavailableError, match=said):
            client.pull("app:1", 60.0)
    assert ("image rm" in (tmp_path / "calls").read_text()) == ("No such" in said)


def test_a_removal_says_that_it_does_not_know_all_folders_of_containerd(tmp_path: Path) -> None:
    write(tmp_path, {CONFIG: "config_path = ["})
    runtime = Containerd(RuntimeFiles(tmp_path))
    assert not runtime.remove()
    [step] = runtime.steps(is_removal=True)
    assert str(tmp_path / CONFIG) in step and "remove the mirror again" in step
