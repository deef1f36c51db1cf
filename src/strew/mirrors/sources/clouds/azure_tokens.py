"""Gets Azure's tokens with azure-identity. All functions block, and raise as `LogIn` does."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Any

from azure import identity
from azure.core.pipeline.transport import AsyncioRequestsTransport, RequestsTransport
from azure.identity import aio
from yarl import URL

from strew.mirrors.sources.clouds.cloud import endpoint_from, first_of, is_on
from strew.mirrors.sources.clouds.credentials import RequestSigner, with_token
from strew.mirrors.sources.clouds.token_session import asking
from strew.store.system.textfile import decode_text

COMMAND_WITHIN_S = 50

_SCOPE = "https://storage.azure.com/.default"


def of_application(tenant: str, client: str, secret: str) -> RequestSigner:
    """The token of a workload identity, whose file Kubernetes renews, or of a service principal.
    Unlike the library's other classes, the asynchronous ones need only one request, but they cannot
    send a chain of certificates."""
    host = os.environ.get("AZURE_AUTHORITY_HOST") or "login.microsoftonline.com"
    server = endpoint_from(host if "://" in host else f"https://{host}", "Entra ID")
    hint = "check AZURE_TENANT_ID, AZURE_CLIENT_ID, and the secret, certificate or federated token"
    with asking("the application", hint, lambda url: url.with_scheme(server.scheme)) as session:
        options: dict[str, Any] = {"tenant_id": tenant, "client_id": client}
        options["authority"] = str(server.with_scheme("https"))
        options["transport"] = AsyncioRequestsTransport(session=session, session_owner=False)
        credential: Any
        if path := os.environ.get("AZURE_FEDERATED_TOKEN_FILE"):
            assertion = decode_text(Path(path).read_bytes(), path).strip()
            credential = aio.ClientAssertionCredential(func=lambda: assertion, **options)
        elif secret:
            credential = aio.ClientSecretCredential(client_secret=secret, **options)
        else:
            options["certificate_path"] = os.environ["AZURE_CLIENT_CERTIFICATE_PATH"]
            options["password"] = os.environ.get("AZURE_CLIENT_CERTIFICATE_PASSWORD")
            if is_on(os.environ.get("AZURE_CLIENT_SEND_CERTIFICATE_CHAIN")):
                options["transport"] = RequestsTransport(session=session, session_owner=False)
                options |= {"send_certificate_chain": True, "disable_instance_discovery": True}
                return with_token(*identity.CertificateCredential(**options).get_token(_SCOPE))
            credential = aio.CertificateCredential(**options)
        return with_token(*asyncio.run(credential.get_token(_SCOPE)))


def of_machine(client: str) -> RequestSigner:
    """The token of a managed identity. Other tools' variables may name its server."""
    env = os.environ
    named = first_of(env, "AZURE_MSI_ENDPOINT", "AZURE_IDENTITY_ENDPOINT")
    is_bare = env.get("IDENTITY_ENDPOINT") and not first_of(env, "IDENTITY_HEADER", "IMDS_ENDPOINT")
    named = named or (env["IDENTITY_ENDPOINT"] if is_bare else "")
    is_redirected = named and not first_of(env, "IMDS_ENDPOINT", "MSI_ENDPOINT")

    def redirect(url: URL) -> URL:
        query = {**url.query, "api-version": "2019-08-01"}
        return (
            endpoint_from(named, "the managed identity").with_query(query) if is_redirected else url
        )

    ids = {"object_id": env.get("AZURE_OBJECT_ID"), "resource_id": env.get("AZURE_MSI_RESOURCE_ID")}
    chosen = [(name, text) for name, text in (ids | {"client_id": client}).items() if text]
    with asking("the managed identity", "check the identity of that machine", redirect) as session:
        if is_redirected and (secret := env.get("IDENTITY_HEADER")):
            session.headers["X-Identity-Header"] = secret
        kind: Any = identity.ManagedIdentityCredential
        if is_bare:  # the public class refuses that variable by itself
            from azure.identity._credentials.imds import ImdsCredential

            kind = ImdsCredential
        transport = RequestsTransport(session=session, session_owner=False)
        credential = kind(identity_config=dict(chosen[:1]), transport=transport)
        return with_token(*credential.get_token(_SCOPE))


def of_command() -> RequestSigner:
    """The token of the person who has run `az login`."""
    with asking("the command 'az'", "run 'az login' as the user of that process"):
        credential = identity.AzureCliCredential(process_timeout=COMMAND_WITHIN_S)
        return with_token(*credential.get_token(_SCOPE))
