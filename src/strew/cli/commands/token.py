"""`strew token`: creates, lists and revokes access tokens."""

from typing import Annotated

from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ConfigFlags,
    DataFlags,
    Text,
    TokenFlags,
    configuration,
    flag,
    read_flag,
)
from strew.cli.inputs.parameters import Parameter
from strew.cli.terminal.output import Output
from strew.cli.views.access import token_facts, token_table
from strew.cli.views.join_commands import (
    HAND_MADE,
    join_by_token_command,
    push_command,
    reachable,
    tracker_command,
)
from strew.client.connection import at_issuer, connected_by_token
from strew.client.machine.data_folders import is_loopback, listen_address
from strew.errors import UsageError, quoted
from strew.security.access.tokens import (
    TokenRole,
    check_name,
    check_uses,
    id_of,
    is_token,
    parse_scope,
)
from strew.security.commands.admin_tokens import admin_token
from strew.security.vault import ADMIN_FILE
from strew.settings.quantity import format_duration, parse_duration

app = command_app(
    "token",
    "Create, list and revoke access tokens.\n\n"
    "Tokens are made by a tracker, or by the first node of a fleet without one (--at). On its "
    "machine, the admin token is found automatically; elsewhere, give one with --token.",
)


@app.command()
async def new(
    *,
    role: Annotated[
        TokenRole,
        Parameter(
            help="publish: publish artifacts. join: let a machine in. read: view only. "
            "admin: manage tokens.",
            metavar="ROLE",
            env_var="STREW_ROLE",
            show_env_var=False,
        ),
    ],
    name: Annotated[
        str, flag("--name", "Who or what it is for. Lists and the history of versions show it.")
    ] = "",
    scope: Annotated[
        str,
        flag(
            "--scope", "Names that it can publish and read, such as 'app:*,lib:*'. [default: all]"
        ),
    ] = "",
    life: Annotated[
        Text,
        flag("--for", "Lifetime. [default: join 1h, admin 24h, publish 30d, read 365d]"),
    ] = None,
    uses: Annotated[int, flag("--uses", "How many machines a join token lets in.")] = 1,
    tracker: Annotated[
        bool,
        flag("--tracker", "The join token is for another tracker, and gives it all secrets."),
    ] = False,
    ephemeral: Annotated[
        bool,
        flag(
            "--ephemeral",
            "The join token is for instances of an image: they never count as away, and it stays "
            "valid when one is evicted.",
        ),
    ] = False,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Create a token and print it. It is shown only once."""
    life_s = read_flag("--for", life, parse_duration, None)
    if life_s == 0.0:
        raise UsageError("--for must be greater than 0", hint="for example 24h")
    scope = scope and parse_scope(scope)
    check_name(name)
    check_uses(role, uses)
    found = await at_issuer(configuration("client", file, where, data))
    address = found.settings.at[0]
    async with connected_by_token(found.settings, address, admin_token(found)) as client:
        created = await client.make(
            role, scope, life_s, uses, name, tracker=tracker, ephemeral=ephemeral
        )
    out.line(created.token)
    lasts = format_duration((created.expires_s or 0.0) - created.made_s)
    scoped = f"{role} {created.scope}" if created.scope else role
    times = f" {uses} times" if uses > 1 else ""
    out.note(f"token {created.id} to {scoped}{times}, valid for {lasts}")
    reached = listen_address(address)
    if role == "join":
        command = (tracker_command if tracker else join_by_token_command)(created.token, reached)
        out.note(f"  on the machine that joins:\n    {command}")
    elif role == "publish":
        out.note(f"  to publish:\n    STREW_TOKEN={created.token} {push_command(reached)}")
    if role in ("join", "publish"):
        if found.settings.tls_cert is not None:
            out.note(HAND_MADE)
        if is_loopback(reachable(reached)):
            out.note("  from another machine, use an address of this one that it can reach")
    out.result(**token_facts(created), token=created.token)


@app.command(show=False, usage="strew token read")
def read(*_: Annotated[str, Parameter(show=False, allow_leading_hyphen=True)]) -> None:
    """Fail with the command that makes a read token."""
    raise UsageError(
        "there is no 'strew token read'",
        hint="make a token with 'strew token new --role read --name NAME'",
    )


@app.command()
async def ls(
    *,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """List tokens, including those that expired or were revoked in the last 7 days."""
    found = await at_issuer(configuration("client", file, where, data))
    address = found.settings.at[0]
    async with connected_by_token(found.settings, address, admin_token(found)) as client:
        tokens = await client.tokens()
    out.lines(token_table(tokens))
    out.result(tokens=list(map(token_facts, tokens)))


@app.command()
async def revoke(
    token_id: Annotated[str, Parameter(name="ID", help="Id of the token, from 'strew token ls'.")],
    /,
    *,
    alone: Annotated[bool, flag("--alone", "Keep the tokens that were created with it.")] = False,
    where: TokenFlags = TokenFlags(),
    data: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Revoke a token and all tokens that were created with it."""
    if is_token(token_id):  # accept the token itself, too
        token_id = id_of(token_id)
    if not (token_id.isascii() and token_id.isalnum()):
        raise UsageError(f"{quoted(token_id)} is not a token id", hint="see 'strew token ls'")
    found = await at_issuer(configuration("client", file, where, data))
    address, admin = found.settings.at[0], admin_token(found)
    async with connected_by_token(found.settings, address, admin) as client:
        revoked = await client.revoke(token_id, alone=alone)
    out.note(f"token {revoked.id} to {revoked.role} is revoked")
    if revoked.also:
        out.note(f"  and the tokens created with it: {', '.join(revoked.also)}")
    if revoked.id == id_of(admin):
        out.warn(
            "that was the admin token of this command: "
            f"the process at {address} has a valid one in {ADMIN_FILE} within seconds"
        )
    out.result(**token_facts(revoked), also=revoked.also)
