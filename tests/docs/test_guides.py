"""The guides work as typed, and their commands print what the pages show.

tests/deploy/test_fleet_role.py follows docs/fleet.md, and tests/library runs docs/python.md.
"""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.outside import ADDRESS, HUB_PORT
from tests.docs.pages import PAGES, ROOT, section_of, steps_in
from tests.docs.reader import follow
from tests.support.programs import program

pytestmark = [pytest.mark.system, pytest.mark.slow, pytest.mark.timeout(600)]

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="it mounts folders and starts daemons")

OWN_SYSTEM = f"""
own_system() {{  # what a machine changes in /etc and /run stays on it
  on $1 "mount -t tmpfs none /run; mkdir /run/upper /run/work /run/sshd
    mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
    printf '10.0.0.%s gpu%s\\n' 2 2 3 3 4 4 5 5 > /etc/hosts
    echo 127.0.0.1 localhost >> /etc/hosts
    echo {ADDRESS} files.example.org registry.example.org >> /etc/hosts"
}}
for folder in machine-*; do own_system ${{folder#machine-}}; done
"""

OUTSIDE = f"""
ip addr add {ADDRESS}/32 dev lo
openssl req -x509 -newkey ed25519 -nodes -subj /CN=outside -keyout outside.key -out outside.pem \\
  -addext 'subjectAltName=DNS:*.example.org'
export SSL_CERT_FILE=$PWD/outside.pem CURL_CA_BUNDLE=$PWD/outside.pem
outside() {{ run_on outside.log {sys.executable} -m tests.docs.outside $1; }}
"""


def test_releases_after_the_readme_and_a_new_start(tmp_path: Path) -> None:
    follow(section_of("README.md", "Run a fleet"), tmp_path, forking=True)
    follow(section_of("docs/troubleshooting.md", "Start over"), tmp_path)
    for folder in ("srv", "build"):
        shutil.rmtree(tmp_path / "machine-1" / folder)
    follow(PAGES["docs/releases.md"], tmp_path, forking=True)
    for machine in ("machine-2", "machine-3"):
        assert (tmp_path / machine / "srv/app/current/index.html").read_text() == "one\n"


def test_sites(tmp_path: Path) -> None:
    follow(PAGES["docs/networks.md"], tmp_path, forking=True)


def test_fewer_bytes(tmp_path: Path) -> None:
    follow(PAGES["docs/packing.md"], tmp_path, forking=True)
    sent, installed = tmp_path / "machine-1/data", tmp_path / "machine-2/srv/data"
    assert (installed / "table.csv").read_bytes() == (sent / "table.csv").read_bytes()


def test_operating(tmp_path: Path) -> None:
    follow(PAGES["docs/run.md"], tmp_path, forking=True)
    assert (tmp_path / "machine-3/srv/app.txt").read_text() == "three\n"


@as_root
def test_prometheus(tmp_path: Path) -> None:
    program("promtool")
    before = f"""
    ln -s {ROOT}/deploy machine-1/deploy
    mount -t tmpfs none /etc/prometheus
    run_on serve.log on 1 'strew serve'
    """
    follow(section_of("docs/monitoring.md", "Prometheus"), tmp_path, before)


def test_doctor_with_sudo_finds_the_node_of_the_user(tmp_path: Path) -> None:
    before = f"""
    export STREW_FLEET_KEY={"ab" * 32}
    run_on serve.log strew serve --listen 0.0.0.0
    run_on node.log on 1 'strew node --join 10.0.0.1 --listen 0.0.0.0'
    unset STREW_FLEET_KEY
    """
    follow(section_of("docs/troubleshooting.md", "sudo does not find strew"), tmp_path, before)
    assert "10.0.0.1:7300 connects to" in (tmp_path / "out.00").read_text()


def test_access(tmp_path: Path) -> None:
    follow(PAGES["docs/access.md"], tmp_path, forking=True)


@as_root
def test_urls(tmp_path: Path) -> None:
    follow(PAGES["docs/mirrors.md"], tmp_path, OWN_SYSTEM + OUTSIDE + "outside web")
    for machine in ("machine-2", "machine-3"):
        assert (tmp_path / machine / "data.tar").read_bytes() == (
            tmp_path / "www/data.tar"
        ).read_bytes()


def test_models(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("HF_")]:
        monkeypatch.delenv(name)  # a reader has the client's defaults
    client = tmp_path / "client"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", client], check=True)
    pip = [sys.executable, "-m", "pip", "--python", str(client / "bin/python")]
    if subprocess.run([*pip, "install", "-q", "--no-compile", "huggingface_hub"]).returncode:
        pytest.skip("huggingface_hub cannot be installed")
    hub = f"""
    printf '#!/bin/sh\\nPYTHONPATH= exec {client}/bin/hf "$@"\\n' > bin/hf; chmod +x bin/hf
    outside hub
    export STREW_HF_UPSTREAM=http://{ADDRESS}:{HUB_PORT}
    """
    follow(PAGES["docs/models.md"], tmp_path, OUTSIDE + hub)


CONTAINERD = """
for number in 2 3; do
  on $number "mount -t tmpfs none /var/lib; mkdir -p /etc/containerd
    containerd config default | sed -e 's/snapshotter = .overlayfs./snapshotter = \\"native\\"/' \\
      -e 's|/opt/containerd|/run/opt|' > /etc/containerd/config.toml"
done
cat > bin/systemctl <<'END'
#!/bin/sh
[ "$*" = "restart containerd" ] || exit 1
containerd > /run/containerd.log 2>&1 &
until grep -q 'Start streaming server' /run/containerd.log; do sleep 0.1; done
END
chmod +x bin/systemctl
export CONTAINERD_SNAPSHOTTER=native
"""
"""The machines have no systemd, so their `systemctl` only starts containerd."""


@as_root
def test_images(tmp_path: Path) -> None:
    for name in ("containerd", "docker-registry"):
        program(name)
    before = OWN_SYSTEM + OUTSIDE + CONTAINERD + "outside registry"
    follow(PAGES["docs/images.md"], tmp_path, before)


SSHD = """
ssh-keygen -q -t ed25519 -N '' -f ssh.key
cat > /etc/ssh/ssh_config <<END
IdentityFile $PWD/ssh.key
UserKnownHostsFile /dev/null
StrictHostKeyChecking no
KexAlgorithms curve25519-sha256
LogLevel error
END
for number in 2 3 4; do
  cat > sshd.$number <<END
HostKey $PWD/ssh.key
AuthorizedKeysFile $PWD/ssh.key.pub
StrictModes no
PidFile none
Subsystem sftp /usr/lib/openssh/sftp-server
SetEnv HOME=$PWD/machine-$number PATH=$PATH PYTHONPATH=$PYTHONPATH
ForceCommand cd && eval "\\$SSH_ORIGINAL_COMMAND"
END
  on $number "exec $(which sshd) -D -e -f $PWD/sshd.$number" > sshd.$number.log 2>&1 &
  until grep -qs listening sshd.$number.log; do sleep 0.1; done
done
"""


@as_root
def test_copy(tmp_path: Path) -> None:
    program("sshd")
    follow(
        PAGES["docs/copy.md"],
        tmp_path,
        OWN_SYSTEM + SSHD,
        others=("gpu2", "gpu3", "gpu4"),
        forking=True,
    )
    for number in (2, 3, 4):
        assert (tmp_path / f"machine-{number}/models/model/weights.bin").is_file()


def test_the_chart_accepts_the_values_of_the_guide_for_kubernetes() -> None:
    """tests/cluster has a cluster, and tries the chart and its example there."""
    helm = program("helm")
    typed = [shlex.split(step.command) for step in steps_in(PAGES["docs/kubernetes.md"])]
    rendered = ""
    for words in typed:
        if words[0] == "helm" and "deploy/helm/strew" in words:
            flags = [word for word in words[2:] if word not in ("--wait", "--reuse-values")]
            flags = [flag.replace("$TAG", "a-build") for flag in flags]
            rendered += subprocess.check_output([helm, "template", *flags], cwd=ROOT, text=True)
    assert "registry.example.org/strew:" in rendered and "name: runtime" in rendered
