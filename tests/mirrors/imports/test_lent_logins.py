"""With whose logins a tracker reads an address."""

import base64
import hashlib
from pathlib import Path

import pytest

from tests.client.copy.local_hosts import Hosts
from tests.mirrors.hub import COMMIT, FILES, REPOSITORY, publish, serving_hub
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet

LOGIN = "Basic " + base64.b64encode(b"me:secret").decode()
PRIVATE = b"salaries"


@pytest.mark.slow
@pytest.mark.guard("A service lends no login that was not named to it")
@pytest.mark.parametrize("is_named", [False, True])
def test_only_a_named_login_counts_and_not_for_a_scoped_token(tmp_path: Path, is_named) -> None:
    with Fleet(tmp_path, empty=True) as fleet, serving_hub() as source:
        publish(source, COMMIT, FILES, gated="manual")
        source.files |= {"/hr/pay": PRIVATE, "/open": b"public"}
        source.guarded = {"/hr/": (LOGIN,), f"/{REPOSITORY}/resolve/": ("hf_personal",)}
        home = Path(fleet.env["HOME"])
        (home / ".cache/huggingface").mkdir(parents=True)
        (token := home / ".cache/huggingface/token").write_text("hf_personal")
        (netrc := home / ".netrc").write_text("machine 127.0.0.1 login me password secret")
        for name in ("NETRC", "HF_TOKEN", "HF_TOKEN_PATH", "HF_HOME", "XDG_CACHE_HOME"):
            fleet.env.pop(name, None)
        fleet.env["HF_ENDPOINT"] = source.url("")
        fleet.env |= {"NETRC": str(netrc), "HF_TOKEN_PATH": str(token)} if is_named else {}
        tracker = fleet.tracker("serve", "--mirror-upstream", "127.0.0.1")
        at, digest = ("--at", tracker.at), f"sha256:{hashlib.sha256(PRIVATE).hexdigest()}"
        admin = (tracker.data / "admin.token").read_text().strip()
        made = fleet.ask("token", "new", "--role=publish", "--scope=docs:*", "--token", admin, *at)
        scoped = ("--token", made["token"], *at)
        private = {
            "NETRC": (source.url("/hr/pay"), "--digest", digest),
            "HF_TOKEN_PATH": (f"hf://{REPOSITORY}",),
        }
        for number, (variable, (address, *flags)) in enumerate(private.items()):
            done = fleet.call("push", address, f"app{number}:1", *flags, *at)
            assert done.code == (0 if is_named else 6)
            assert is_named or variable in done.final["hint"]
            source.requests.clear()
            done = fleet.call("push", address, "docs:1", *flags, *scoped)  # it may be cached now
            assert done.code == 6 and "token without a scope" in done.final["hint"]
            assert not any("Authorization" in headers for *_, headers in source.requests)
        assert fleet.call("push", source.url("/open"), "docs:1", *scoped).code == 0


@pytest.mark.slow
def test_a_command_reads_with_its_users_login(tmp_path: Path) -> None:
    hosts = Hosts(tmp_path)
    hosts.env.pop("NETRC", None)
    (tmp_path / "home/.netrc").write_text("machine 127.0.0.1 login me password secret")
    with Source({"/pay": PRIVATE}) as source:
        source.guarded = {"/": (LOGIN,)}
        assert hosts.cp(source.url("/pay"), "a:").code == 0
    assert (tmp_path / "hosts/a/pay").read_bytes() == PRIVATE
