"""The endpoint, region and credentials for S3. botocore resolves them, as it does for boto3 and the
command `aws`, and signs the requests. It reads no objects."""

from __future__ import annotations

import math
import os
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from aiohttp import hdrs
from botocore import UNSIGNED, exceptions
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import ProcessProvider, ReadOnlyCredentials
from botocore.session import Session
from yarl import URL

from strew import clocks
from strew.errors import ConfigurationError, DeniedError, StrewError, UnavailableError
from strew.mirrors.sources.clouds.cloud import (
    BucketAccess,
    credentials_hint,
    endpoint_from,
    first_of,
    is_on,
    skips_login,
)
from strew.mirrors.sources.clouds.credentials import ANONYMOUS, RequestSigner, fixed
from strew.mirrors.sources.http.authorities import read_authorities
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.retries import BUSY
from strew.regexes import regex

AWS_HOST = "s3.amazonaws.com"
"""Stands for all public endpoints of AWS in --mirror-upstream."""

DIRECTORY_SESSION_S = 300.0

_AT_AWS = regex(r"s3[.-]([\w.-]+\.)?amazonaws\.com(\.cn)?")
_SKIP = "AWS_SKIP_SIGNATURE"
_hint = partial(
    credentials_hint,
    variable=_SKIP,
    personal="AWS_* variables, ~/.aws or its role",
    named="AWS_* variables or its role, and a login in ~/.aws only if AWS_PROFILE names it",
)

_FOR_THE_COMMAND = ("mfa_serial", "login_session")
"""Keys of profiles for which a person logs in with the command `aws`, which keeps the result."""


class _Intercepted(Exception):
    """Stops a request before it is signed. It has the URL, the region and the kind of signature."""


def access_to(
    bucket: str, policy: LoginPolicy = LoginPolicy.NAMED, region: str = ""
) -> BucketAccess:
    """Read this machine's settings for an S3 bucket. Call it in a thread. Raises ConfigurationError
    if the settings cannot be used."""
    session = Session()
    with _explaining():
        # The command `aws` and the other SDKs read AWS_REGION, which botocore may not.
        if region := region or os.environ.get("AWS_REGION", ""):
            session.set_config_variable("region", region)
        with closing(_client(session)) as client:
            url, region, signature = _intercepted_request(client, bucket)
            endpoint = endpoint_from(client.meta.endpoint_url, "S3")
            of_s3 = client.meta.config.s3 or {}
        validation = session.get_config_variable("response_checksum_validation")
        if not session.get_config_variable("region"):
            session.set_config_variable("region", region)  # for roles: only S3 has a default
    host = endpoint.host or ""
    # With the virtual style, botocore may put the bucket in front of an IP address.
    has_no_host = host.replace(".", "").isdecimal() and f"//{bucket}.{host}" in url
    if has_no_host:
        url = str(endpoint / bucket)
    service = AWS_HOST if _AT_AWS.fullmatch(host) else host
    if is_on(os.environ.get("AWS_VIRTUAL_HOSTED_STYLE_REQUEST")) and service != AWS_HOST:
        url = str(endpoint).rstrip("/")  # it includes the bucket
    directory = bucket if signature == "v4-s3express" else ""
    pays = is_on(os.environ.get("AWS_REQUEST_PAYER", "").replace("requester", "true"))
    left_out = {
        "addressing_style": has_no_host,
        "signature_version": signature not in ("v4", "s3v4", "v4-s3express"),
        "max_bandwidth": "max_bandwidth" in of_s3,
    }
    is_unsigned = skips_login(policy, _SKIP)
    upstreams: tuple[str, ...] = (f"{bucket}.{host}", host)
    if service == AWS_HOST:
        shared = (host, AWS_HOST) if is_unsigned else ()
        upstreams = (*shared, f"{bucket}.{host}", f"{bucket}.{AWS_HOST}")
    return BucketAccess(
        scheme="s3",
        bucket=bucket,
        endpoint=endpoint,
        url=url,
        service=service,
        upstreams=upstreams,
        headers={"x-amz-request-payer": "requester"} if pays else {},
        asks_for_checksums=str(validation).lower() != "when_required",
        authorities=_authorities(session),
        log_in=fixed(ANONYMOUS) if is_unsigned else _Login(session, region, directory, policy),
        credentials_hint=_hint(policy),
        relocated=partial(_relocated, session, bucket, policy, region),
        warnings=tuple(f"the AWS setting {key} is not used" for key in left_out if left_out[key]),
    )


def _client(session: Session, config: Config | None = None) -> Any:
    """A client that looks for no credentials. AWS_ENDPOINT is a variable of other tools, and counts
    where botocore would ask AWS."""
    create = partial(
        session.create_client, "s3", aws_access_key_id="-", aws_secret_access_key="-", config=config
    )
    client, other = create(), os.environ.get("AWS_ENDPOINT")
    if other and _AT_AWS.fullmatch(endpoint_from(client.meta.endpoint_url, "S3").host or ""):
        return create(endpoint_url=other)
    return client


def _intercepted_request(client: Any, bucket: str) -> tuple[str, str, str]:
    """The URL of a bucket, and the region and kind of its signatures. Nothing is sent."""

    def stop(request: Any, region_name: str, signature_version: str, **_: Any) -> None:
        region = request.context.get("signing", {}).get("region", region_name)
        raise _Intercepted(request.url.removesuffix("/key"), region, signature_version)

    client.meta.events.register_first("before-sign.s3", stop)
    try:
        client.head_object(Bucket=bucket, Key="key")
    except _Intercepted as intercepted:
        return intercepted.args
    raise AssertionError("botocore has sent a request without signing it")


def _relocated(
    session: Session, bucket: str, policy: LoginPolicy, tried: str, named: str
) -> BucketAccess | None:
    """The settings for a bucket's region, if S3 names another than the one `tried`. S3 names the
    region of a bucket to everybody, even as it refuses the request."""
    if named:
        return access_to(bucket, policy, named) if named != tried else None
    once = {"total_max_attempts": 1}
    config = Config(signature_version=UNSIGNED, retries=once, connect_timeout=5, read_timeout=5)
    with closing(_client(session, config)) as client:
        try:
            answer = client.head_bucket(Bucket=bucket)
        except exceptions.ClientError as error:
            answer = error.response
        except exceptions.BotoCoreError:
            return None  # the caller reports the refusal that made it ask
    region = answer["ResponseMetadata"]["HTTPHeaders"].get("x-amz-bucket-region", tried)
    return access_to(bucket, policy, region) if region != tried else None


def _authorities(session: Session) -> str:
    path = session.get_config_variable("ca_bundle") or os.environ.get("REQUESTS_CA_BUNDLE")
    try:
        return read_authorities(Path(path).expanduser()) if path else ""
    except OSError as error:
        raise ConfigurationError(
            f"cannot read the CA bundle {path!a}: {error.strerror}",
            hint="check AWS_CA_BUNDLE, ca_bundle in the AWS profile, and REQUESTS_CA_BUNDLE",
        ) from None


def _hide_personal_logins(session: Session) -> None:
    """Keep a new session from the files in the home folder, unless a variable names them, or a
    profile in them."""
    if first_of(os.environ, "AWS_PROFILE", "AWS_DEFAULT_PROFILE"):
        return
    files = {"config_file": "AWS_CONFIG_FILE", "credentials_file": "AWS_SHARED_CREDENTIALS_FILE"}
    for setting, variable in files.items():
        if not os.environ.get(variable):
            session.set_config_variable(setting, os.devnull)
    if not os.environ.get("BOTO_CONFIG"):
        with _explaining():
            session.get_component("credential_provider").remove("boto-config")


def _leave_logins_to_the_command(session: Session) -> None:
    """Let the command `aws` supply the credentials of a profile for which a person logs in.
    botocore would ask for a code on the terminal, which a service does not have."""
    profiles = dict(session.full_config["profiles"])
    name = source = session.profile or "default"
    keys: set[str] = set()
    while profile := profiles.pop(source, None):
        keys |= profile.keys() - (set() if "role_arn" in profile else {"mfa_serial"})
        source = profile.get("source_profile")
    key = next((key for key in _FOR_THE_COMMAND if key in keys), None)
    if key is None:
        return
    if shutil.which("aws") is None:
        raise ConfigurationError(
            f"the AWS profile {name!a} has {key}, which needs the command 'aws'",
            hint="install it on that machine, or set AWS_ACCESS_KEY_ID for that process",
        )
    command = shlex.join(("aws", "configure", "export-credentials", "--profile", name))
    provider = ProcessProvider(name, lambda: {"profiles": {name: {"credential_process": command}}})
    session.get_component("credential_provider").insert_after("env", provider)


class _Login:
    """Gets the credentials that sign requests to S3. `directory` names the bucket if it is one of
    S3 Express, which wants a session."""

    def __init__(self, settings: Session, region: str, directory: str, policy: LoginPolicy) -> None:
        self._policy = policy
        self._settings = settings
        self._region = region
        self._directory = directory
        self._method = ""
        """How botocore has found the last credentials."""

    def __call__(self) -> RequestSigner:
        session = Session()  # a new one reads the files again, and asks the servers again
        session.register_component("data_loader", self._settings.get_component("data_loader"))
        session.set_config_variable("region", self._settings.get_config_variable("region"))
        if self._policy is not LoginPolicy.PERSONAL:
            _hide_personal_logins(session)
        found, credentials = _credentials(session)
        if found is None and self._method == "iam-role":
            raise UnavailableError("the metadata service gives no credentials")
        if found is None:
            raise ConfigurationError(
                "that machine has no credentials for S3", hint=_hint(self._policy)
            )
        self._method, expiry = found.method, getattr(found, "_expiry_time", None)
        valid_s = expiry.timestamp() - clocks.unix_s() if expiry else math.inf
        service, added = "s3", {}
        if self._directory:
            given, valid_s = _directory_session(session, self._directory), DIRECTORY_SESSION_S
            credentials = ReadOnlyCredentials(given["AccessKeyId"], given["SecretAccessKey"], None)
            service, added = "s3express", {"x-amz-s3session-token": given["SessionToken"]}
        signer = S3SigV4Auth(credentials, service, self._region)

        def sign(method: str, url: URL, headers: dict[str, str]) -> URL:
            # Google's and Cloudflare's front ends rewrite Accept-Encoding, so it is not signed.
            signed = {name: text for name, text in headers.items() if name != hdrs.ACCEPT_ENCODING}
            request = AWSRequest(method, str(url), signed | added)
            signer.add_auth(request)
            headers.update(request.headers.items())
            return url

        return RequestSigner(sign, valid_s)


def _directory_session(session: Session, bucket: str) -> Any:
    with _explaining(), closing(session.create_client("s3")) as client:
        return client.create_session(Bucket=bucket, SessionMode="ReadOnly")["Credentials"]


def _credentials(session: Session) -> tuple[Any, Any]:
    """What botocore finds, and its present keys; both are None if it finds nothing."""
    with _explaining():
        if not os.environ.get("AWS_ACCESS_KEY_ID"):
            _leave_logins_to_the_command(session)
        statuses = _statuses_of_metadata(session)
        try:
            found = session.get_credentials()
            if found is None and (busy := BUSY.intersection(statuses)):
                raise UnavailableError(f"the metadata service answered {min(busy)}")
            return found, found and found.get_frozen_credentials()
        except (
            exceptions.CredentialRetrievalError,
            ValueError,
            TypeError,
            AttributeError,
            KeyError,
        ) as error:
            raise _without_credentials(session, error) from None


def _statuses_of_metadata(session: Session) -> list[int]:
    """A list that gets the statuses of EC2's metadata service. botocore takes a service that is
    busy for a machine without a role, and has no public way to tell them apart."""
    statuses: list[int] = []
    with suppress(AttributeError, exceptions.UnknownCredentialError):
        provider = session.get_component("credential_provider").get_provider("iam-role")
        send = (http := provider._role_fetcher._session).send

        def noting(request: Any) -> Any:
            statuses.append((answer := send(request)).status_code)
            return answer

        http.send = noting
    return statuses


def _without_credentials(session: Session, error: Exception) -> StrewError:
    """botocore's messages quote what a program has printed, which may have secrets."""
    if getattr(error, "kwargs", {}).get("provider") in ("container-role", "iam-role"):
        status = re.search(r"non 200 response \(?([0-9]{3})", str(error))
        said = f"answered {status[1]}" if status else "gave no valid answer"
        kind = DeniedError if status and int(status[1]) not in BUSY else UnavailableError
        return kind(f"the service that gives the role's credentials {said}")
    return ConfigurationError(
        f"the AWS profile {session.profile or 'default'!a} gave no credentials",
        hint="run 'aws sts get-caller-identity' as the user of that process to see why",
    )


def _is_outage(error: Exception) -> bool:
    if isinstance(error, exceptions.ClientError):
        status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode")
        code = error.response.get("Error", {}).get("Code")
        return status in BUSY or code in ("Throttling", "IDPCommunicationError")
    is_unreached = isinstance(error, exceptions.ConnectionError | exceptions.HTTPClientError)
    return is_unreached and not isinstance(error, exceptions.SSLError)


@contextmanager
def _explaining() -> Iterator[None]:
    try:
        yield
    except (
        exceptions.BotoCoreError,
        exceptions.ClientError,
        OSError,
        ValueError,
        RuntimeError,
    ) as error:
        reason = " ".join(str(error).split())[:300]
        if _is_outage(error):
            raise UnavailableError(reason) from None
        raise ConfigurationError(
            f"the AWS settings of that machine do not work: {reason}",
            hint="check AWS_* and ~/.aws; AWS_CONFIG_FILE names the file for a service",
        ) from None
