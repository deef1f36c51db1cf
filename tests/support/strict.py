"""A fleet of real processes with hand-made certificates for its machines and users."""

from __future__ import annotations

from pathlib import Path
from typing import Self

from strew.security.certificates.credentials import load
from strew.security.certificates.pem import TlsFiles
from tests.security.certificates.issued import WEEK_S, Issuer, utc
from tests.support.machines import Fleet, Machine
from tests.support.processes import Done, call


class Strict(Fleet):
    """Three machines and a serve that renews certificates; `issuer` made all they have."""

    def __init__(self, folder: Path, *flags: str) -> None:
        self.issuer = Issuer(folder.parent / f"{folder.name}.ca")
        super().__init__(folder, *flags, *shown(self.issuer.files("serve")))
        me = self.issuer.files("me", is_user=True)
        self.tls = load(me, utc()).keyring.client
        self.env |= variables(me)

    def __enter__(self) -> Self:
        super().__enter__()
        self.env["STREW_TRUST"] = self.serve.event("listening")["publisher"]
        self.env["STREW_TOKEN"] = self.result("token", "new", "--role", "publish")["token"]
        return self

    def machine(self, name: str, *flags: str, for_s: float = WEEK_S, at_s: float = 0.0) -> Machine:
        """A node with a certificate of its own."""
        files = self.issuer.files(name, for_s=for_s, at_s=at_s)
        return self.node(name, *flags, *shown(files))

    def variables_of(self, somebody: dict[str, str]) -> dict[str, str]:
        """The fleet's variables, with these instead of its certificate."""
        return {name: text for name, text in self.env.items() if name not in variables()} | somebody

    def call_as(self, *words: str, env: dict[str, str]) -> Done:
        """A short command of somebody with these variables."""
        return call(*words, env=self.variables_of(env), cwd=self.folder)


def shown(files: TlsFiles) -> tuple[str, ...]:
    """Flags for what a process proves itself with."""
    return ("--tls-cert", str(files.certificate), "--tls-key", str(files.key))


def variables(files: TlsFiles | None = None) -> dict[str, str]:
    """The same as environment variables, with the CA."""
    found = files or TlsFiles(Path(), Path(), Path())
    return {
        "STREW_TLS_CA": str(found.ca),
        "STREW_TLS_CERT": str(found.certificate),
        "STREW_TLS_KEY": str(found.key),
    }


def refused(done: Done, message: str) -> None:
    """Exit code 6, one line, and what it says."""
    assert done.code == 6, done.out + done.err
    assert len(done.err.splitlines()) == 1, done.err
    assert message in done.err
