"""The packages do the main job on a system of their own, and leave it as their users expect."""

import re
import shutil
import subprocess
import tomllib
from datetime import UTC, datetime
from pathlib import Path

import pytest

from packages import deb, manpage, rpm
from packages.tree import EXTRAS, ROOT, build_wheel, libraries
from strew.cli.commands.completion import candidates
from strew.cli.main import COMMANDS
from strew.errors import MANUAL
from strew.settings.config import load
from tests.deploy import debian, dockerfile, repositories
from tests.support.programs import program
from tests.support.users import ROOT_ONLY

TOKEN = "76219c9df36e1ccd." + "3" * 43
KEY = "ed25519:M3mNYx4j3L2ko3Fln8p32weHQahKAmQMSLCqSuzhWL4"

COMMON_FLAGS = {"--help", "--json", "--quiet"}

SETTINGS = ROOT / "deploy/settings"

MANUAL_FILES = [
    path.relative_to(ROOT)
    for path in (*ROOT.glob("*.md"), ROOT / "LICENSE", *ROOT.glob("docs/**/*.*"))
]
"""The pages, and all that they link to."""

STORY = """
cd /tmp
{install} 1/strew*
strew --version
/usr/lib/strew/bin/python -c 'import strew.mirrors.sources.clouds.aws as a; a.access_to("b")'
/usr/lib/strew/bin/python -c 'from strew.mirrors.sources.clouds import azure_tokens, google_tokens'
/usr/lib/strew/bin/python -c 'import anycrc'
test -s /usr/share/doc/strew/docs/troubleshooting.md
private() {{ test "$(stat -c '%a %U %G' /etc/strew/*.toml | uniq)" = '600 strew strew'; }}
private
chmod 644 /etc/strew/node.toml
sed -i 's/^#listen = .*/listen = "127.0.0.1:7300"/' /etc/strew/serve.toml
sed -i 's/^#join = .*/join = ["127.0.0.1:7300"]/; s/^#follow/follow/' /etc/strew/node.toml

run_as_service() {{
  install -d -o strew -g strew /var/lib/strew-$1
  runuser -u strew -- env STREW_CONFIG=/etc/strew/$1.toml STREW_DATA=/var/lib/strew-$1/data \\
    STREW_INTO=/var/lib/strew-$1/files "${{@:2}}" strew $1 >> $1.log 2>&1 &
}}
start_fleet() {{
  run_as_service serve
  for _ in $(seq 100); do strew ls > ls.log 2>&1 && break; sleep 0.2; done
  cat ls.log
  test -e /var/lib/strew-node ||
    echo "join-token = '$(strew token new --role join)'" >> /etc/strew/node.toml
  run_as_service node
}}
start_fleet
head -c 5M /dev/urandom > app.bin
strew push app.bin app:1.0 --wait --expect 1 --deadline 60s || {{ cat *.log; exit 1; }}
cmp app.bin /var/lib/strew-node/files/app.bin

echo upgrade
kill $(jobs -p); wait
{upgrade} 2/*
private
grep '^listen = "127' /etc/strew/serve.toml
start_fleet
strew get app:1.0 -o copy.bin
cmp app.bin copy.bin

echo removal
strew mirror install podman --listen 127.0.0.1:7309
test -s /etc/containers/registries.conf.d/strew.conf
kill $(jobs -p); wait
{remove}
test ! -e /usr/bin/strew -a ! -L /usr/bin/strew -a ! -e /usr/lib/strew
test ! -e /usr/share/doc/strew -a ! -e /etc/containers
cmp app.bin /var/lib/strew-node/files/app.bin
test -e /var/lib/strew-serve/data/authority.key
grep -r '^listen = "127' /etc/strew
"""

PURGE = """
echo purge
dpkg --purge strew
ls -d /var/lib/strew* /etc/strew* && exit 1
echo purged
"""


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "kind, story",
    [
        (
            deb,
            STORY.format(
                install="dpkg --install",
                upgrade="dpkg --force-confold --install",
                remove="dpkg --remove strew",
            )
            + PURGE,
        ),
        # the scripts and files of the .rpm, on Debian's programs
        (
            rpm,
            STORY.format(
                install="rpm --nodeps --install",
                upgrade="rpm --nodeps --upgrade",
                remove="rpm -e strew",
            ),
        ),
    ],
    ids=["deb", "rpm"],
)
def test_a_package_does_the_main_job_and_keeps_data(
    kind, story, built: Path, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    root = debian.copy_of(debian.pristine(request.config.cache), tmp_path / "root")
    shutil.copytree(built / kind.__name__, root / "tmp", dirs_exist_ok=True)
    print(debian.run(root, story, within_s=400))


@pytest.mark.system
@pytest.mark.guard("package")
@ROOT_ONLY
@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_the_deb_is_built_installed_and_used(tmp_path: Path) -> None:
    """An overlay of this machine spares installing a system, but cannot show that the package
    names all its dependencies."""
    for tool in ("dpkg", "apt-ftparchive", "ip"):
        program(tool)
    repositories.build_deb(ROOT, tmp_path / "tmp/1")
    (tmp_path / "tmp").chmod(0o1777)
    story = "dpkg --purge strew"  # this machine may have its own
    story += STORY.partition("echo upgrade")[0].format(install="dpkg --no-triggers --install")
    print(debian.run(tmp_path, story, within_s=400, mounts=debian.OVERLAY))


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_the_wheel_is_reproducible(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SOURCE_DATE_EPOCH", "1700000000")
    wheels = [build_wheel(tmp_path / folder) for folder in ("first", "second")]
    assert wheels[0].read_bytes() == wheels[1].read_bytes()
    assert wheels[1].name.endswith("-py3-none-any.whl")


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_packages_have_the_manual_where_alerts_and_units_point(built: Path) -> None:
    tree = built / "tree"
    for path in MANUAL_FILES:
        assert (tree / "usr" / MANUAL / path).read_bytes() == (ROOT / path).read_bytes(), path
    units = (tree / "usr/lib/systemd/system").iterdir()
    for file in (tree / "usr/share/strew/deploy/prometheus/alerts.yml", *units):
        pages = re.findall(r"(?:remedy: |file:)/([^#\s]+)", file.read_text())
        assert pages and all((tree / page).is_file() for page in pages), file


def test_wheel_source_package_and_image_get_the_whole_manual() -> None:
    targets = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"][
        "targets"
    ]
    needed = {path.parts[0] for path in MANUAL_FILES}
    assert {name: f"{MANUAL}/{name}" for name in needed}.items() <= targets["wheel"][
        "shared-data"
    ].items()
    in_every_sdist = {"README.md", "LICENSE"}
    assert {f"/{name}" for name in needed - in_every_sdist} <= set(targets["sdist"]["include"])
    assert needed <= set(dockerfile.included(ROOT))


@pytest.mark.slow
@pytest.mark.system
def test_the_manual_page_is_valid_and_has_every_flag_of_every_command(tmp_path: Path) -> None:
    page = tmp_path / "strew.1"
    page.write_text(manpage.page(datetime(2026, 1, 2, tzinfo=UTC)))
    if not shutil.which("mandoc"):
        pytest.skip("mandoc is not installed")
    checked = subprocess.run(
        ["mandoc", "-Tlint", "-Wwarning", page], capture_output=True, text=True
    )
    assert not checked.stdout
    shown = subprocess.run(["mandoc", "-Tascii", page], capture_output=True, text=True).stdout
    plain = re.sub(".\b", "", shown)  # bold, as on a typewriter
    for command in COMMANDS:
        section = plain.partition(f"\n   strew {command}\n")[2].partition("\n   strew ")[0]
        flags = set(candidates(f"strew {command} --")) - COMMON_FLAGS
        assert flags <= set(re.findall(r"^       (--[\w-]+)", section, re.MULTILINE)), command


def test_a_version_of_python_gets_no_backport_of_what_it_has() -> None:
    assert set(libraries("3.13")) - set(libraries("3.14")) == {"backports.zstd>=1.0"}


def test_packages_and_image_have_every_extra_that_an_error_asks_for() -> None:
    """Their users cannot follow the hint to install one with pip."""
    code = "".join(path.read_text() for path in (ROOT / "src/strew").rglob("*.py"))
    hinted = set(re.findall(r"strew\[(\w+)\]", code))
    assert "cloud" in hinted and hinted <= set(EXTRAS.split(","))
    assert f"'.[{EXTRAS}]'" in (ROOT / "Dockerfile").read_text()


@pytest.mark.parametrize("role", ["serve", "node"])
def test_the_shipped_settings_are_valid_with_and_without_their_examples(
    role: str, tmp_path: Path
) -> None:
    text = (SETTINGS / f"{role}.toml").read_text()
    examples = re.sub("^#(?=[a-z])", "", text, flags=re.MULTILINE).replace("ed25519:...", KEY)
    examples = examples.replace("...", TOKEN)
    for number, shown in enumerate((text, examples)):
        file = tmp_path / f"{number}.toml"
        file.write_text(shown)
        load(environ={}, config_path=file, role=role)
