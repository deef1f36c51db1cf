"""What the user of `strew cp` reads about its hosts."""

from strew.client.copy.results import Sent, report, warn_of
from strew.client.copy.roster import Host, Hosts
from strew.client.get.downloaded import Downloaded
from strew.client.output.merge_lines import dry_run_lines
from strew.errors import PartialError, UnavailableError
from strew.store.merge.rules import Merged
from tests.agent.artifacts.stores import manifest_of
from tests.client.listening import Heard


def ended(name, result, after_s=60.0):
    host = Host(name)
    host.end(result, after_s)
    return host


def copied(name, after_s=1.0, notes=(), **merged):
    outcome = Downloaded("id", "/to/app", 4, 4, 0, 1.0, 1.0, notes, merged=Merged(**merged))
    return ended(name, outcome, after_s)


def told(tmp_path, *hosts, is_dry_run=False):
    out, hosts = Heard(), Hosts(hosts)
    warn_of(hosts, out)
    out.code = report(hosts, Sent(manifest_of(tmp_path, b"data"), 8, 0), out, is_dry_run=is_dry_run)
    return out


def test_what_holds_for_several_hosts_is_said_once(tmp_path):
    hosts = [copied("a", 2.0, ("a note",), deleted_files=2), copied("b", 1.0, ("a note",))]
    hosts += [ended(name, UnavailableError("no answer"), after_s=60.0) for name in "cd"]
    out = told(tmp_path, *hosts)
    assert out.warnings == ["a, b: a note", "c, d: no answer"]
    assert out.lines[0] == "a: deleted 2 files that are not in the source"
    assert out.lines[1] == "a, b: /to/app"
    assert out.lines[2].startswith("app (4 B) is on 2 of 4 hosts after 2")
    assert (out.code, out.error.message) == (PartialError.exit_code, "2 of 4 hosts failed: c, d")
    assert Hosts(hosts).reached() == ("2 of 4 hosts have it", "it is missing on c, d")


def test_a_copy_that_reached_no_host_does_not_say_where_it_is(tmp_path):
    out = told(tmp_path, ended("a", UnavailableError("no answer")))
    assert not out.lines and out.final["failed"][0]["message"] == "no answer"


def test_a_dry_run_shows_each_plan_once_and_claims_no_copy(tmp_path):
    plan = {"deleted_files": 3, "plan": (("delete", "old"),), "unlisted_files": 2}
    out = told(tmp_path, copied("a", **plan), copied("b"), copied("c", **plan), is_dry_run=True)
    assert [" ".join(line.split()) for line in out.lines] == [
        "a, c: /to/app: would delete 3 files, one file at a time delete old and 2 more",
        "b: /to/app: no file would change",
    ]
    assert (out.code, out.error) == (0, None)
    merged = Merged(
        added_files=1, replaced_files=2, adjusted_files=3, kept_files=4, in_one_step=True
    )
    assert dry_run_lines("/to", merged) == [
        "/to: would add 1 file, replace 2 files, adjust 3 files, keep aside 4 files, in one step"
    ]


def test_one_cause_on_many_hosts_is_one_message(tmp_path):
    said = {f"gpu{n}": f"ssh: Could not resolve hostname gpu{n}: unknown" for n in (1, 2, 10)}
    said |= {f"me@db{n}": f"me@10.0.0.{n}: Permission denied (publickey)." for n in (1, 2)}
    said |= {f"ssh://vm{n}:22": f"Connection closed by fd00::{n} port 22" for n in (1, 2)}
    said |= {"a": "not a folder", "b": "not a folder", "web": "no route to web"}
    out = told(tmp_path, *(ended(name, UnavailableError(text)) for name, text in said.items()))
    assert out.warnings == [
        "gpu1, gpu2, gpu10: ssh: Could not resolve hostname HOST: unknown",
        "me@db1, me@db2: me@HOST: Permission denied (publickey).",
        "ssh://vm1:22, ssh://vm2:22: Connection closed by HOST port 22",
        "a, b: not a folder",
        "web: no route to web",
    ]
