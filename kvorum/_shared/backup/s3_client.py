"""Requests to one S3 bucket through boto3: settings, timeouts, retries, and errors that name their cause.

The settings are those of AWS's tools: the AWS_* variables and the files in ~/.aws/. With a custom endpoint, boto3 puts
the bucket into the path unless `addressing_style` in ~/.aws/config says otherwise.

Retries are made here and not by boto3, because they are limited by time as well as by number: a failing server gets
several attempts, and a hung one only two. A caller that would lose its work, such as a reader of an archive, can also
wait for the end of an outage (Patience.outage_seconds).
"""

from __future__ import annotations

import logging
import os
import random
import re
import threading
import time
from dataclasses import dataclass
from typing import Any

from kvorum._shared.backup.objects import StoreError, StoreUnavailable, import_extra

MESSAGE_CHARACTERS_MAX = 300
RENEW_SECONDS = 5.0
"""The least time between two searches for new credentials."""
NOTICE_SECONDS = 15.0
"""The time between two messages about an outage."""
PAUSE_SECONDS_MAX = 4.0
LARGE_BYTES = 64 << 10
SLOW_FACTOR = 18
"""The factor by which the timeouts of large uploads grow once the link has proved slow. Socket buffers hide an upload's
progress, so a slow one looks like a silent server."""

log = logging.getLogger("kvorum.backup")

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
    "InvalidObjectState": "a lifecycle rule has moved the object to cold storage; restore it there first",
    "InvalidToken": _CHECK_TOKEN,
    "NoSuchBucket": "the bucket does not exist",
    "PermanentRedirect": _CHECK_REGION,
    "RequestTimeTooSkewed": "the clocks of this machine and the server differ too much",
    "SignatureDoesNotMatch": "the secret key is wrong; check AWS_SECRET_ACCESS_KEY",
}


@dataclass(frozen=True)
class Patience:
    """The timeouts and retry limits of requests.
    With the defaults, a request to a hung server fails after 20 seconds."""

    connect_seconds: float = 5
    silence_seconds: float = 10
    attempts: int = 6
    retry_seconds: float = 15
    """The time after a request's start beyond which no third or later attempt begins."""
    backoff_seconds: float = 0.1
    """The longest pause before the second attempt. It doubles with each attempt."""
    outage_seconds: float = 0
    """For how long after its start a request is retried regardless of `attempts` and `retry_seconds`, to outlast an
    outage. This applies only once the endpoint has accepted a request, so that a wrong address fails quickly."""


class Rejected(StoreError):
    """The server has refused a request, with this HTTP status and S3 error code."""

    def __init__(self, message: str, status: int, code: str) -> None:
        super().__init__(message)
        self.status = status
        self.code = code


class S3Client:
    def __init__(self, bucket: str, patience: Patience) -> None:
        self.patience = patience
        self._bucket = bucket
        self._secrets: list[str] = []
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._keys: tuple[str, ...] = ()
        self._clients: dict[bool, Any] = {}
        self._is_slow = False
        self._is_server = False  # whether the endpoint has ever accepted a request, even one that then failed
        self._renews_itself = False
        self._renewed_at = self._noticed_at = float("-inf")
        self._load_settings()
        self._endpoint = self._sanitized(self._clients[False].meta.endpoint_url)

    def call(self, action: str, operation: str, *, retry: bool = True, **arguments: Any) -> dict[str, Any]:
        """Make a request, which must be safe to repeat. `action` completes the message "cannot ...". With
        `retry=False`, a temporary failure is raised at once.

        Raises Rejected, StoreUnavailable once the retries are used up, or another StoreError.
        """
        started = time.monotonic()
        attempts = 0
        while True:
            try:
                return self._attempt(operation, arguments)
            except Exception as error:
                failure = self.explain(action, error)
            attempts += 1
            # The credentials may have been replaced in ~/.aws/ since they were read.
            if isinstance(failure, Rejected) and failure.status in (400, 401, 403) and self._renew_credentials():
                continue
            if not (retry and isinstance(failure, StoreUnavailable) and self.back_off(failure, attempts, started)):
                raise failure

    def back_off(self, failure: StoreError, attempts: int, started: float) -> bool:
        """Wait before another attempt, or return False if there must be none. `started` is from time.monotonic()."""
        now = time.monotonic()
        patience = self.patience
        if attempts >= patience.attempts or (attempts > 1 and now - started > patience.retry_seconds):
            # The ordinary retries are used up. Go on only to outlast the outage of a server that was reached before.
            left = started + patience.outage_seconds - now
            if left <= 0 or not self._is_server:
                return False
            if now - self._noticed_at >= NOTICE_SECONDS:
                self._noticed_at = now
                log.warning("%s; waiting up to %.0f s for the storage", failure, left)
        pause = min(patience.backoff_seconds * 2 ** min(attempts - 1, 16), PAUSE_SECONDS_MAX)
        return not self._closed.wait(pause * random.uniform(0.5, 1))

    def _attempt(self, operation: str, arguments: dict[str, Any]) -> dict[str, Any]:
        """Make one request, without retries.

        If a large upload takes at least as long as the shorter of the normal timeouts, the next large upload gets
        timeouts that are SLOW_FACTOR times as long.
        """
        from botocore import exceptions

        body = arguments.get("Body")
        began = time.monotonic()
        is_large = body is not None and body.seek(0, os.SEEK_END) >= LARGE_BYTES
        if body is not None:
            body.seek(0)
        try:
            client = self._client(slow=is_large and self._is_slow)
            response = dict(getattr(client, operation)(Bucket=self._bucket, **arguments))
        except exceptions.ClientError, exceptions.ReadTimeoutError:
            self._is_server = True
            raise
        finally:
            took_long = time.monotonic() - began >= min(self.patience.connect_seconds, self.patience.silence_seconds)
            if is_large:
                self._is_slow = took_long
        self._is_server = True
        return response

    def _client(self, *, slow: bool) -> Any:
        with self._lock:
            if slow not in self._clients:
                self._clients[slow] = self._new_client(self._session, SLOW_FACTOR)
            return self._clients[slow]

    def _new_client(self, session: Any, factor: int) -> Any:
        from botocore import config

        settings = config.Config(
            connect_timeout=self.patience.connect_seconds * factor,  # also limits each write to the socket
            read_timeout=self.patience.silence_seconds * factor,
            retries={"mode": "standard", "total_max_attempts": 1},
            max_pool_connections=32,
            # Many S3-compatible servers reject the CRC trailers that boto3 sends by default. Uploads have Content-MD5.
            request_checksum_calculation="when_required",
            response_checksum_validation="when_required",
        )
        return session.client("s3", config=settings)

    def _load_settings(self) -> bool:
        """Read the AWS settings, and create a new client if the credentials have changed. Returns whether they have."""
        boto3 = import_extra("boto3", "s3", "an archive in a bucket")
        from botocore import exceptions

        try:
            # boto3 itself reads only AWS_DEFAULT_REGION.
            session = boto3.session.Session(region_name=os.environ.get("AWS_REGION") or None)
            credentials = session.get_credentials()
            if credentials is None:
                raise StoreError(
                    "there are no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
                )
            keys = tuple(each for each in credentials.get_frozen_credentials()[:3] if each)
            if keys == self._keys:
                return False
            # Error texts are cleared of both the old and the new credentials.
            self._secrets = [*self._keys, *keys]
            if not all(re.fullmatch(r"[ -~]+", each) for each in keys):
                raise StoreError("the credentials for S3 contain a line break or another character that is not allowed")
            self._clients = {False: self._new_client(session, 1)}
        except (exceptions.BotoCoreError, exceptions.ClientError, ValueError, OSError, RuntimeError) as error:
            raise StoreError(f"the settings for S3 are not usable: {self._sanitized(error)}") from None
        self._session = session
        self._keys = keys
        # boto3 refreshes temporary credentials, such as a role's, by itself.
        self._renews_itself = hasattr(credentials, "refresh_needed")
        return True

    def _renew_credentials(self) -> bool:
        """Read the files in ~/.aws/ again, which boto3 never does. Returns whether they have other credentials."""
        with self._lock:
            if self._renews_itself or time.monotonic() - self._renewed_at < RENEW_SECONDS:
                return False
            self._renewed_at = time.monotonic()
            try:
                return self._load_settings()
            except StoreError as error:
                log.warning("keeping the old credentials, because %s", error)
                return False

    def explain(self, action: str, error: Exception) -> StoreError:
        """The StoreError for an exception of boto3. Malformed responses cause exceptions of many classes there."""
        from botocore import exceptions

        start = f"cannot {action} at {self._endpoint}"
        if isinstance(error, exceptions.ClientError):
            status = error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0)
            details = error.response.get("Error", {})
            code = str(details.get("Code") or status)
            reply = self._sanitized(f"{code}: {details.get('Message') or 'no message'}")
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
            return StoreUnavailable(f"{start}: cannot connect ({self._sanitized(cause)}); check AWS_ENDPOINT_URL")
        if isinstance(error, exceptions.SSLError) and "EOF" not in str(error):
            hint = "for a private CA set AWS_CA_BUNDLE, and for a server without TLS use http://"
            return StoreError(f"{start}: TLS failed ({self._sanitized(error.kwargs.get('error'))}); {hint}")
        if isinstance(error, exceptions.ParamValidationError):
            return StoreError(f"{start}: {self._sanitized(error)}")
        return StoreUnavailable(f"{start}: {self._sanitized(error) or type(error).__name__}")

    def close(self) -> None:
        """Close the connections, and end the waits of other threads."""
        self._closed.set()
        with self._lock:
            for client in self._clients.values():
                client.close()

    def _sanitized(self, text: object) -> str:
        """The text as one short line, without credentials or control characters."""
        # Remove the user:password@ of URLs.
        line = re.sub(r"[^\s/]*:[^\s/]*@", "", str(text))
        for secret in sorted(self._secrets, key=len, reverse=True):
            line = re.sub(rf"(?<![\w.]){re.escape(secret)}(?!\w)", "***", line)
        return "".join(each if each.isprintable() else " " for each in line[:MESSAGE_CHARACTERS_MAX])
