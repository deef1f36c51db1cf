"""`strew key ca` and `strew key issue`: a small certificate authority for the fleet."""

import datetime
from pathlib import Path
from typing import Annotated

from cyclopts import App, Parameter

from strew.cli.inputs.flags import Text, Texts, flag, read_flag
from strew.cli.terminal.output import Output
from strew.errors import UsageError
from strew.security.access.tokens import parse_scope
from strew.security.certificates.authority import (
    CERTIFICATE_FILE,
    ISSUED_FOR_S,
    KEY_FILE,
    Authority,
)
from strew.security.certificates.files import write_private, write_public
from strew.settings.quantity import parse_duration
from strew.store.system.textfile import expanded


def add_commands(app: App) -> None:
    """Add `ca` and `issue` to `strew key`."""
    app.command(make, name="ca")
    app.command(issue)


def make(
    folder: Annotated[str, Parameter(help="Folder to create. Keep it where nodes cannot read it.")],
    /,
    *,
    name: Annotated[str, flag("--name", "Name of the CA.")] = "strew",
    out: Output = Output(),
) -> None:
    """Create a certificate authority (CA): a private key and its certificate.

    Copy the certificate, ca.pem, to every machine (--tls-ca). The key, ca.key, signs the
    certificates of new machines: keep it on one machine only, or offline.
    """
    path = _folder(folder)
    authority = Authority.make(path, name, _now())
    until = authority.certificate.not_valid_after_utc
    out.line(str(path / CERTIFICATE_FILE))
    out.note(f"valid until {until:%F}; its key is in {path / KEY_FILE}, keep a copy of both")
    out.note(f"next, for each machine: strew key issue NAME --ca {path} --host ADDRESS")
    out.result(
        certificate=str(path / CERTIFICATE_FILE), key=str(path / KEY_FILE), until=f"{until:%FT%TZ}"
    )


def issue(
    name: Annotated[
        str, Parameter(help="Name of the machine or user. The peer id is derived from it.")
    ],
    /,
    *,
    ca: Annotated[str, flag("--ca", "Folder created by 'strew key ca'.")],
    host: Annotated[
        Texts,
        flag("--host", "Name or IP address at which other nodes reach it. Can be repeated."),
    ] = None,
    user: Annotated[
        bool, flag("--user", "For commands of a user or script, not for a node.")
    ] = False,
    scope: Annotated[
        str,
        flag("--scope", "Names that its holder can read, such as 'app:*,lib:*'. [default: all]"),
    ] = "",
    lasting: Annotated[Text, flag("--for", "Lifetime, such as 24h or 30d. [default: 7d]")] = None,
    into: Annotated[str, flag("--into", "Folder to put NAME.pem and NAME.key in.")] = ".",
    out: Output = Output(),
) -> None:
    """Issue a certificate and its private key.

    A node renews it at two thirds of its life from a 'strew serve' that has --tls-issuer; without
    one, run this again before it expires, and replace both files.
    """
    if user and host:
        raise UsageError(
            "--host cannot be used with --user",
            hint="user certificates are for clients only; leave out --host",
        )
    for_s = read_flag("--for", lasting, parse_duration, ISSUED_FOR_S)
    authority = Authority.open(_folder(ca))
    hosts = [part.strip() for text in host or () for part in text.split(",") if part.strip()]
    reads = parse_scope(scope).split(",") if scope else ()
    issued = authority.issue(name, hosts, _now(), for_s=for_s, is_user=user, reads=reads)
    file = "".join(c if c.isalnum() or c in "-_." else "_" for c in name).lstrip(".") or "_"
    certificate, key = _folder(into) / f"{file}.pem", _folder(into) / f"{file}.key"
    write_private(key, issued.key)
    write_public(certificate, issued.certificate)
    out.line(str(certificate))
    out.note(
        f"{'user' if user else 'peer'} {issued.peer}, valid until {issued.until:%F %T} UTC; "
        f"key in {key}"
    )
    out.note(
        f"use: --profile strict --tls-ca {_folder(ca) / CERTIFICATE_FILE} --tls-cert {certificate} "
        f"--tls-key {key}"
    )
    out.result(
        certificate=str(certificate),
        key=str(key),
        peer=issued.peer,
        until=f"{issued.until:%FT%TZ}",
    )


def _folder(text: str) -> Path:
    if not text or "\0" in text:
        raise UsageError("the folder name is empty or contains a NUL character")
    return expanded(text)


def _now() -> datetime.datetime:
    return datetime.datetime.now(datetime.UTC)
