"""Requests to one S3 bucket through boto3: settings, timeouts, retries, and errors that name their cause.

The settings are those of AWS's tools: the AWS_* variables and the files in ~/.aws/. With a custom endpoint, boto3 puts
the bucket into the path unless `addressing_style` in ~/.aws/config says otherwise.

Retries are made here and not by boto3, because they are limited by time as well as by number: a failing server gets
several attempts, and a hung one only two.
"""

from __future__ import annotations

import os
import random
import re
import time
from dataclasses import dataclass
from typing import Any

from kvorum.backup.objects import StoreError, StoreUnavailable, import_extra

MESSAGE_CHARACTERS_MAX = 300

_TRANSIENT_STATUSES = {408, 429, 500, 502, 503, 504, 507}
_TRANSIENT_CODES = {
    *("BadDigest", "ConditionalRequestConflict", "IncompleteBody", "InternalError", "OperationAborted"),
    *("QuotaExceeded", "RequestTimeout", "SlowDown"),
}
_CHECK_REGION = "the bucket is in another region; set AWS_REGION"
_CHECK_TOKEN = "the session token is invalid or has expired; check AWS_SESSION_TOKEN"
_CAUSES = {
    "AccessDenied": "access is denied; check the credentials and the bucket's policy",
    "AuthorizationHeaderMalformed": _CHECK_REGION,
    "ExpiredToken": _CHECK_TOKEN,
    "IllegalLocationConstraintException": _CHECK_REGION,
    "InvalidAccessKeyId": "the server does not know the access key; check AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL",
    "InvalidToken": _CHECK_TOKEN,
    "NoSuchBucket": "the bucket does not exist",
    "PermanentRedirect": _CHECK_REGION,
    "RequestTimeTooSkewed": "the clocks of this machine and the server differ too much",
    "SignatureDoesNotMatch": "the secret key is wrong; check AWS_SECRET_ACCESS_KEY",
}


@dataclass(frozen=True)
class Patience:
    """With the defaults, a request to a hung server fails after 20 seconds."""

    connect_seconds: float = 5
    silence_seconds: float = 10
    attempts: int = 6
    retry_seconds: float = 15
    """No attempt after the second one starts later than this."""
    backoff_seconds: float = 0.1
    """The longest pause before the second attempt. It doubles with each attempt."""


class Rejected(StoreError):
    """The server has refused a request, with this HTTP status and S3 error code."""

    def __init__(self, message: str, status: int, code: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


class S3Client:
    def __init__(self, bucket: str, patience: Patience) -> None:
        boto3 = import_extra("boto3", "s3", "an archive in a bucket")
        from botocore import config, exceptions

        self.patience = patience
        self._bucket = bucket
        self._secrets: list[str] = []
        settings = config.Config(
            connect_timeout=patience.connect_seconds,
            read_timeout=patience.silence_seconds,
            retries={"mode": "standard", "total_max_attempts": 1},
            max_pool_connections=32,
            # Many S3-compatible servers reject the CRC trailers that boto3 sends by default. Uploads have Content-MD5.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        try:
            # boto3 itself reads only AWS_DEFAULT_REGION.
            session = boto3.session.Session(region_name=os.environ.get("AWS_REGION") or None)
            credentials = session.get_credentials()
            if credentials is None:
                raise StoreError(
                    "there are no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
                )
            self._secrets = [each for each in credentials.get_frozen_credentials()[:3] if each]
            if not all(re.fullmatch(r"[ -~]+", each) for each in self._secrets):
                raise StoreError("the credentials for S3 contain a line break or another character that is not allowed")
            self._client = session.client("s3", config=settings)
        except (exceptions.BotoCoreError, exceptions.ClientError, ValueError, OSError, RuntimeError) as error:
            raise StoreError(f"the settings for S3 are not usable: {self._harmless(error)}") from None
        self._endpoint = self._harmless(self._client.meta.endpoint_url)

    def call(self, action: str, operation: str, *, retry: bool = True, **arguments: Any) -> dict[str, Any]:
        """Make a request, which must be safe to repeat. `action` completes the message "cannot ...".

        Raises Rejected, StoreUnavailable once the retries are used up, or another StoreError.
        """
        started, attempts = time.monotonic(), 0
        while True:
            try:
                return dict(getattr(self._client, operation)(Bucket=self._bucket, **arguments))
            except Exception as error:
                failure = self.explain(action, error)
            attempts += 1
            if not (retry and isinstance(failure, StoreUnavailable) and self.back_off(attempts, started)):
                raise failure

    def back_off(self, attempts: int, started: float) -> bool:
        """Wait before another attempt, or return False if there must be none. `started` is from time.monotonic()."""
        overdue = attempts > 1 and time.monotonic() - started > self.patience.retry_seconds
        if overdue or attempts >= self.patience.attempts:
            return False
        time.sleep(self.patience.backoff_seconds * 2 ** (attempts - 1) * random.uniform(0.5, 1))
        return True

    def explain(self, action: str, error: Exception) -> StoreError:
        """The StoreError for an exception of boto3. Malformed responses cause exceptions of many classes there."""
        from botocore import exceptions

        start = f"cannot {action} at {self._endpoint}"
        if isinstance(error, exceptions.ClientError):
            status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
            details = error.response.get("Error", {})
            code = str(details.get("Code") or status)
            reply = self._harmless(f"{code}: {details.get('Message') or 'no message'}")
            message = f"{start}: {_CAUSES[code]} ({reply})" if code in _CAUSES else f"{start}: {reply}"
            if status in _TRANSIENT_STATUSES or code in _TRANSIENT_CODES:
                return StoreUnavailable(message)
            return Rejected(message, status, code)
        if isinstance(error, exceptions.ReadTimeoutError | exceptions.ConnectTimeoutError):
            return StoreUnavailable(f"{start}: the server did not respond in time")
        if isinstance(error, exceptions.ConnectionClosedError):
            return StoreUnavailable(f"{start}: the server closed the connection without a response")
        if isinstance(error, exceptions.EndpointConnectionError):
            cause = str(error.kwargs.get("error", "")).rpartition("] ")[2]
            return StoreUnavailable(f"{start}: cannot connect ({self._harmless(cause)}); check AWS_ENDPOINT_URL")
        if isinstance(error, exceptions.SSLError) and "EOF" not in str(error):
            hint = "for a private CA set AWS_CA_BUNDLE, and for a server without TLS use http://"
            return StoreError(f"{start}: TLS failed ({self._harmless(error.kwargs.get('error'))}); {hint}")
        if isinstance(error, exceptions.ParamValidationError):
            return StoreError(f"{start}: {self._harmless(error)}")
        return StoreUnavailable(f"{start}: {self._harmless(error) or type(error).__name__}")

    def close(self) -> None:
        self._client.close()

    def _harmless(self, text: object) -> str:
        """One short line, without credentials or control characters."""
        line = re.sub(r"[^\s/]*:[^\s/]*@", "", str(text))
        for secret in sorted(self._secrets, key=len, reverse=True):
            line = re.sub(rf"(?<![\w.]){re.escape(secret)}(?!\w)", "***", line)
        return "".join(each if each.isprintable() else " " for each in line[:MESSAGE_CHARACTERS_MAX])
