"""The text of tickets, and `strew share` with `strew get`."""

import io
import json
import random
import re
import subprocess
import sys
import textwrap
import time
from pathlib import Path
from urllib.parse import quote, quote_plus

import pytest

import strew
from strew.client.tickets.ticket import PREFIX, Ticket, parse_ticket, read_reference
from strew.content.digest import ArtifactId
from strew.errors import UsageError, quoted, without_credentials
from strew.security.fleet_key import FleetKey
from strew.store.disk import DiskStore
from tests.support.capture import captured as captured
from tests.support.processes import Running, call, environment, run, until
from tests.support.virtual_hosts import FIRST, Host
from tests.virtual.world import World

TICKET = Ticket(
    FleetKey(random.Random(1).randbytes(32)),
    ArtifactId("blake3:" + "ab" * 32),
    ("10.0.0.1", "fd00::1"),
    7311,
    encrypts=True,
)


def test_a_ticket_is_one_short_word_and_survives_wrapping() -> None:
    text = TICKET.text
    assert len(text) < 140 and text.split() == [text]
    assert parse_ticket(text) == parse_ticket(f" {text[:80]}\r\n{text[80:]}\n") == TICKET


def test_a_ticket_that_is_cut_or_mistyped_is_refused_and_not_repeated() -> None:
    text = TICKET.text
    places = range(len(PREFIX), len(text) - 1)
    mistyped = [text[:at] + "AB"[text[at] == "A"] + text[at + 1 :] for at in places]
    for wrong in [*mistyped, *(text[:at] for at in places), f"{PREFIX}é"]:
        with pytest.raises(UsageError, match=r"^the ticket is incomplete or damaged"):
            parse_ticket(wrong)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_standard_input_is_read_to_the_end_of_the_ticket(encoding: str) -> None:
    text = TICKET.text
    stream = io.BytesIO(f"\r\n{text[:80]}\r\n  {text[80:]}\r\nmore\n".encode(encoding))
    assert parse_ticket(read_reference(stream)) == parse_ticket(f"\ufeff{text}") == TICKET
    assert stream.read() == b"more\n"
    for first, rest in (("app:1", "\nmore"), (text[:80], "\n\nmore")):
        assert read_reference(io.BytesIO((first + rest).encode(encoding))) == first


def test_a_ticket_in_the_wrong_place_is_explained_and_not_repeated(tmp_path: Path) -> None:
    text, env = f"{TICKET.text[:40]}\n{TICKET.text[40:]}", environment(tmp_path)
    for command, word, message in (
        ("show", text, "not a ticket"),
        ("status", text, "not a ticket"),
        ("get", f"{text}/config.json", "--include '/config.json'"),
    ):
        done = call(command, word, env=env, cwd=tmp_path)
        assert done.code == 2 and message in done.err
        assert text[10:30] not in done.err and text[45:60] not in done.err
    for function in (strew.open, strew.wait_for, strew.status, strew.list):
        with pytest.raises(UsageError, match="not a ticket"):
            function(text)


def test_messages_and_logs_hide_a_ticket() -> None:
    assert without_credentials(f"cannot get {TICKET.text} now") == "cannot get ticket+*** now"
    assert TICKET.text[10:30] not in quoted(TICKET.text) + quoted(f"--x={TICKET.text}")
    assert TICKET.key.text not in repr(TICKET)


def wrapped_at(text: str, columns: int, between: str) -> str:
    return between.join(textwrap.wrap(text, columns, break_on_hyphens=False))


def readable_forms(text: str) -> list[str]:
    """As a ticket arrives from a chat, a mail, a URL or a phone."""
    return [
        *(f"{pair[0]}{text}{pair[1]}" for pair in ('""', "''", "``", "<>", "“”")),
        f'"{wrapped_at(text, 60, chr(10))}".',
        "> " + wrapped_at(text, 72, "\r\n> "),
        wrapped_at(text, 76, "=\n"),
        quote(text),
        quote(wrapped_at(text, 50, "\n")),
        f"T{text[1:]}",
    ]


def mangled_forms(text: str) -> list[str]:
    return [
        *(text.replace("+", plus) for plus in (" ", "", "-", "%252B", "&#43;", "+\n")),
        text.removeprefix(PREFIX),
        text[3:],
        text[12:],
        text.upper(),
        f"https://chat.example.org/?t={quote_plus(text)}",
        f"strew://{text}",
        f"ticket={text}",
        wrapped_at(text, 20, " "),
        repr(wrapped_at(text, 40, "\n")),
    ]


def shows_part_of(text: str, said: str) -> bool:
    return any(text[at : at + 8] in said for at in range(len(PREFIX), len(text) - 8))


def test_a_ticket_is_accepted_as_people_pass_it_on() -> None:
    for form in readable_forms(TICKET.text):
        assert parse_ticket(form) == TICKET
        assert parse_ticket(read_reference(io.BytesIO(f"{form}\n".encode()))) == TICKET
    fenced = io.BytesIO(f"```\n{TICKET.text}\n```\n".encode())
    assert parse_ticket(read_reference(fenced)) == TICKET


def test_no_form_of_a_ticket_is_repeated() -> None:
    for seed in range(100):
        key = FleetKey(random.Random(seed).randbytes(32))
        artifact = ArtifactId("blake3:" + random.Random(-seed).randbytes(32).hex())
        text = Ticket(key, artifact, ("10.0.0.1",), 7311, encrypts=bool(seed % 2)).text
        for form in (*readable_forms(text), *mangled_forms(text)):
            for said in (without_credentials(f"no file {form!r} here"), quoted(form, 999)):
                assert not shows_part_of(text, said), (form, said)


@pytest.mark.parametrize("command", ["get", "show", "push", "share", "verify", "gc", "rm", "--x"])
def test_no_command_repeats_a_mangled_ticket(command: str, tmp_path: Path) -> None:
    text, env = TICKET.text, environment(tmp_path, STREW_AT="127.0.0.1:1")
    split = wrapped_at(text, 30, " ").split()
    for words in ([text.replace("+", "%252B")], [text[3:]], [f"--{text}"], split):
        done = call(command, *words, env=env, cwd=tmp_path)
        assert done.code and not shows_part_of(text, done.out + done.err), done.err


def test_names_and_digests_are_not_taken_for_tickets() -> None:
    for text in (
        f"blake3:{'0123456789abcdef' * 4} sha512:{'0123456789abcdef' * 8}",
        "Meta-Llama-3-70B-Instruct-abliterated-Q4_K_M-imatrix-GGUF-model-00001-of-00002.gguf",
        f"the ticket is damaged (it begins with {PREFIX})",
        "ed25519:11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo",
    ):
        assert without_credentials(text) == text


def test_a_ticket_leaves_the_list_of_processes_before_the_slow_imports(tmp_path: Path) -> None:
    program = """if True:
        import os, sys
        def show(event, arguments):
            if event == "import" and arguments[0] in ("asyncio", "cyclopts"):
                print(open("/proc/self/cmdline").read(), flush=True)
                os._exit(0)
        sys.addaudithook(show)
        from strew.cli.main import main
        main()"""
    words = ["get", *wrapped_at(quote(TICKET.text), 50, " ").split(), "-o", "mine"]
    command = [sys.executable, "-c", program, *words]
    shown = subprocess.check_output(command, env=environment(tmp_path), text=True)
    assert re.search(r"\0get(\0\*+){3}\0-o\0mine\0", shown)


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--no-tls",)], ids=["encrypted", "plain"])
def test_share_and_get(tmp_path: Path, flags: tuple[str, ...]) -> None:
    for folder in ("m", "tmp"):
        (tmp_path / folder).mkdir()
    weights = random.Random(2).randbytes(1 << 20)
    (tmp_path / "m/w.bin").write_bytes(weights)
    (tmp_path / "m/notes").write_text("text")
    env = environment(tmp_path / "home", TMPDIR=str(tmp_path / "tmp"), STREW_LOG_LEVEL="debug")
    sharer = Running("share", "m", "--listen", "127.0.0.1", *flags, env=env, cwd=tmp_path)
    try:
        ticket = sharer.event("shared")["ticket"]
        (tmp_path / "ticket").write_text(f"{ticket}\n")
        piped = ["sh", "-c", '"$@" < ticket', "sh"]
        done = run("get", "-", "-o", "one", "--json", env=env, cwd=tmp_path, wrapped=piped)
        assert (done.final["reference"], done.final["fetched_bytes"]) == ("", len(weights) + 4)
        assert (
            run("get", ticket, "-o", "few", "--exclude", "*.bin", env=env, cwd=tmp_path).code == 0
        )
        stays = Running(
            "get", ticket, "-o", "two", "--stay", env=env, cwd=tmp_path, wrapped=["env"]
        )
        stays.event("fetched")
        shown = Path(f"/proc/{stays.process.pid}/cmdline").read_text()
        assert stays.stop() == 0
    finally:
        assert sharer.stop() == 0
    assert (tmp_path / "one/w.bin").read_bytes() == (tmp_path / "two/w.bin").read_bytes() == weights
    assert [path.name for path in (tmp_path / "few").iterdir()] == ["notes"]
    for text in (shown, sharer.errors, done.out, done.err, stays.errors):
        assert ticket[10:40] not in text and parse_ticket(ticket).key.text not in text
    assert not list((tmp_path / "tmp").iterdir())
    late = run("get", ticket, "-o", "late", "--json", env=env, cwd=tmp_path)
    assert late.code == 5 and "cannot reach the machine that shares it" in late.final["message"]


@pytest.mark.slow
@pytest.mark.guard("Files travel inside TLS 1.3")
@pytest.mark.virtual
@pytest.mark.parametrize("flags", [(), ("--no-tls",)], ids=["encrypted", "plain"])
def test_a_capture_has_the_chunks_only_with_no_tls_and_never_the_names(
    virtual: World, captured: bytearray, flags: tuple[str, ...]
) -> None:
    sharer, getter = Host(virtual, "sharer"), Host(virtual, "getter")
    weights = random.Random(5).randbytes(300_000)
    (sharer.home / "confidential").write_bytes(weights)
    share = sharer.spawn("share", "confidential", f"--listen={FIRST}", "--json", *flags)
    until(lambda: sharer.said(PREFIX), "the ticket")
    ticket = next(json.loads(line)["ticket"] for line in sharer.lines if PREFIX in line)
    getter.result("get", ticket, "-o", "copy")
    share.terminate()
    assert share.wait(60) == 0
    assert (getter.home / "copy").read_bytes() == weights
    assert len(captured) > len(weights) and b"confidential" not in captured
    samples = (weights[start : start + 32] for start in range(0, len(weights), 10_000))
    assert any(sample in captured for sample in samples) == bool(flags)


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.virtual
def test_a_sharer_ends_when_its_file_has_changed(tmp_path: Path, monkeypatch) -> None:
    """It does not read the whole file again for each chunk that it fails to send."""
    readings, edited = [], DiskStore.edited

    def read_slowly(*given):
        readings.append(1)
        time.sleep(0.01)  # on the virtual clock, a reading would end before the next chunk fails
        return edited(*given)

    monkeypatch.setattr(DiskStore, "edited", read_slowly)
    (tmp_path / "w").write_bytes(random.Random(3).randbytes(1 << 20))
    env = environment(tmp_path / "home")
    sharer = Running("share", "w", "--listen", "127.0.0.1", env=env, cwd=tmp_path)
    ticket = sharer.event("shared")["ticket"]
    (tmp_path / "w").write_bytes(random.Random(4).randbytes(1 << 20))
    getter = Running("get", ticket, "-o", "copy", env=env, cwd=tmp_path)
    try:
        assert sharer.event("error")["code"] == "changed"
        until(lambda: sharer.process.poll() is not None, "the end of the sharer")
    finally:
        getter.stop()
        sharer.stop()
    assert not (tmp_path / "copy").exists() and 0 < len(readings) <= 4
