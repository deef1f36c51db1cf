"""`strew key`: signing keys, trusted publishers and certificates."""

from pathlib import Path
from typing import Annotated, Any

from strew import clocks
from strew.cli.call import command_app, usage
from strew.cli.inputs.flags import (
    ConfigFlags,
    DataFlags,
    Text,
    Texts,
    configuration,
    flag,
    read_flag,
)
from strew.cli.inputs.packaged import unreadable_unit
from strew.cli.inputs.parameters import Parameter
from strew.cli.inputs.stores import folders_meant, with_other_units
from strew.cli.terminal.output import Output
from strew.cli.terminal.tables import table
from strew.errors import ConfigurationError, NotFoundError, UsageError
from strew.security.access.tokens import parse_scope
from strew.security.certificates.authority import (
    CERTIFICATE_FILE,
    ISSUED_FOR_S,
    KEY_FILE,
    Authority,
)
from strew.security.certificates.files import write_private, write_public
from strew.security.key_files import (
    new_signing_key,
    own_public_key,
    read_public_key,
)
from strew.security.trust.anchors import (
    EVERY_NAME,
    Anchor,
    KeyId,
    PublicKey,
    is_key_id,
    parse_anchor,
)
from strew.security.trust_file import Policy, TrustFile
from strew.settings.quantity import parse_duration
from strew.settings.settings import Settings
from strew.store.inspection import has_store, is_in_use
from strew.store.system.textfile import expanded

app = command_app(
    "key",
    "Create signing keys, and choose which publishers to trust. Create a CA and certificates for "
    "a fleet with hand-made certificates.\n\n"
    "'trust' and 'revoke' write into the data folder of this machine's node or 'strew serve'; "
    "the running process applies the change within 2 s.",
)


@app.command()
def new(
    file: Annotated[Path, Parameter(help="File for the private key; must not exist yet.")],
    /,
    *,
    out: Output = Output(),
) -> None:
    """Create a signing key and print its public key, for others to trust."""
    file = expanded(str(file))
    key = new_signing_key(file)
    out.line(key.public.text)
    out.note(f"private key in {str(file)!r}, for 'strew push --sign-with'; keep a safe copy of it")
    out.result(file=str(file), **_facts(key.public))


@app.command(usage=usage("key show"))
def show(
    key: Annotated[
        str | None,
        Parameter(help="A key or a file. [default: the keys that the data folder trusts]"),
    ] = None,
    /,
    *,
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Show a public key and its id, or the keys in the data folders of this machine."""
    if key is not None:
        public = read_public_key(key)
        out.lines(table([("key", public.text), ("id", public.id)]))
        out.result(**_facts(public))
        return
    found = configuration("node", file, data, as_running=True)
    folder = found.settings.data_folder
    if problem := unreadable_unit(found):
        raise ConfigurationError(problem, hint="or name a folder with --data")
    if data.data is not None and not folder.exists():
        raise NotFoundError(f"no folder {str(folder)!r}", hint="check --data")
    others = [
        configuration("node", DataFlags(data=str(other)), as_running=True)
        for other in filter(has_store, with_other_units(found)[1:])
    ]
    folders = []
    for each in (found, *others):
        if others:
            out.line(f"{each.settings.data_folder}:")
        folders.append(_show_folder(each.settings, out))
    out.result(**folders[0], folders=folders)


def _show_folder(settings: Settings, out: Output) -> dict[str, Any]:
    """Print the keys of the process with these settings. Returns them as fields for --json."""
    folder = settings.data_folder
    policy = TrustFile(folder).read()
    policy = Policy(tuple(dict.fromkeys((*settings.trust, *policy.anchors))), policy.revoked)
    own = own_public_key(folder)
    out.lines(table([("KEY", "ID", "FOR"), *_rows(policy, own)]))
    if not policy.anchors and own is None:
        out.note(
            "no trusted keys here; unless its flags name some, this process accepts only versions "
            "that are signed with a fleet key"
        )
    return {
        "data": str(folder),
        "own": _facts(own) if own is not None else None,
        "trusted": [_anchor_facts(anchor, policy) for anchor in policy.anchors],
        "revoked": list(policy.revoked),
    }


@app.command()
def trust(
    key: Annotated[
        str, Parameter(help="KEY or KEY=PATTERN, such as ed25519:...='app:*'; KEY may be a file.")
    ],
    /,
    *,
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Trust a publisher's key, for all names or for those that match a pattern."""
    anchor = _anchor(key)
    folders = folders_meant(configuration("node", file, data, as_running=True))
    scope = "every name" if anchor.pattern == EVERY_NAME else anchor.pattern
    for folder in folders:
        policy = TrustFile(folder).change(lambda policy: policy.trusting(anchor))
        out.line(f"{folder}: {anchor.key.id} is trusted for {scope}")
        _note_if_stopped(folder, out)
    out.result(data=str(folders[0]), **_anchor_facts(anchor, policy))


@app.command()
def revoke(
    key: Annotated[str, Parameter(help="A public key, a file, or a key's id of 16 hex digits.")],
    /,
    *,
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Stop trusting a key. Downloads signed only by it are cancelled; installed files stay."""
    revoked = KeyId(key) if is_key_id(key) else read_public_key(key).id
    found = configuration("node", file, data, as_running=True)
    folders = folders_meant(found)
    for folder in folders:
        policy = TrustFile(folder).change(lambda policy: policy.revoking(revoked))
        out.line(f"{folder}: {revoked} is revoked")
        _note_if_stopped(folder, out)
        configured = found.settings.trust if folder == found.settings.data else ()
        trusted = {anchor.key.id for anchor in (*configured, *policy.anchors)}
        if trusted and trusted <= set(policy.revoked):
            out.warn("all keys that this folder trusted are revoked: trust the new one")
    out.result(data=str(folders[0]), id=revoked)


@app.command()
def ca(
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
    path = _named_folder(folder)
    authority = Authority.make(path, name, clocks.utc_now())
    until = authority.certificate.not_valid_after_utc
    out.line(str(path / CERTIFICATE_FILE))
    out.note(f"valid until {until:%F}; its key is in {path / KEY_FILE}, keep a copy of both")
    out.note(f"next, for each machine: strew key issue NAME --ca {path} --host ADDRESS")
    out.result(
        certificate=str(path / CERTIFICATE_FILE), key=str(path / KEY_FILE), until=f"{until:%FT%TZ}"
    )


@app.command()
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
    authority = Authority.open(_named_folder(ca))
    hosts = [part.strip() for text in host or () for part in text.split(",") if part.strip()]
    reads = parse_scope(scope).split(",") if scope else ()
    issued = authority.issue(name, hosts, clocks.utc_now(), for_s=for_s, is_user=user, reads=reads)
    file = "".join(c if c.isalnum() or c in "-_." else "_" for c in name).lstrip(".") or "_"
    certificate, key = _named_folder(into) / f"{file}.pem", _named_folder(into) / f"{file}.key"
    write_private(key, issued.key)
    write_public(certificate, issued.certificate)
    out.line(str(certificate))
    out.note(
        f"{'user' if user else 'peer'} {issued.peer}, valid until {issued.until:%F %T} UTC; "
        f"key in {key}"
    )
    out.note(
        f"use: --tls-ca {_named_folder(ca) / CERTIFICATE_FILE} "
        f"--tls-cert {certificate} --tls-key {key}"
    )
    out.result(
        certificate=str(certificate),
        key=str(key),
        peer=issued.peer,
        until=f"{issued.until:%FT%TZ}",
    )


def _anchor(text: str) -> Anchor:
    """Parse KEY or KEY=PATTERN, where KEY can be a file."""
    if text.startswith("ed25519:"):
        return parse_anchor(text)
    name, equals, pattern = text.rpartition("=")
    if equals and not expanded(text).exists():
        return parse_anchor(f"{read_public_key(name).text}={pattern}")
    return Anchor(read_public_key(text))


def _note_if_stopped(folder: Path, out: Output) -> None:
    if not has_store(folder):
        out.warn(
            f"{str(folder)!r} is not a data folder yet: this has no effect until a process is "
            "started there (check --data)"
        )
    elif not is_in_use(folder):
        out.warn(f"no process runs in {str(folder)!r} now: this applies from its next start")


def _rows(policy: Policy, own: PublicKey | None) -> list[tuple[str, ...]]:
    rows: list[tuple[str, ...]] = []
    if own is not None:
        rows.append((own.text, own.id, "its own"))
    rows += [(anchor.key.text, anchor.key.id, _scope(anchor, policy)) for anchor in policy.anchors]
    known = {anchor.key.id for anchor in policy.anchors}
    return rows + [("-", key, "revoked") for key in policy.revoked if key not in known]


def _scope(anchor: Anchor, policy: Policy) -> str:
    return "revoked" if anchor.key.id in policy.revoked else anchor.pattern


def _facts(key: PublicKey) -> dict[str, Any]:
    return {"key": key.text, "id": key.id}


def _anchor_facts(anchor: Anchor, policy: Policy) -> dict[str, Any]:
    return {
        **_facts(anchor.key),
        "pattern": anchor.pattern,
        "revoked": anchor.key.id in policy.revoked,
    }


def _named_folder(text: str) -> Path:
    if not text or "\0" in text:
        raise UsageError("the folder name is empty or contains a NUL character")
    return expanded(text)
