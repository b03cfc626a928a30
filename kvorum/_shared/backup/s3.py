"""An object store in an S3-compatible bucket.

An object that is smaller than a part is one PUT; others are multipart uploads, with one part in memory at a time. All
parts but the last have one size, as R2 requires. Where multipart uploads are refused, a temporary file is one PUT. S3
shows an object only when it is complete, so a crash leaves at most an unfinished upload, which clean_up() aborts.

Create-if-absent is a HEAD followed by a write with `If-None-Match: *`. The condition makes it atomic, and the HEAD
covers servers that ignore or reject the condition. Each put() labels its object with a random ID. When a retry fails
because the first attempt has succeeded after all, the label shows that.
"""

from __future__ import annotations

import base64
import hashlib
import io
import re
import secrets
import shutil
import tempfile
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from email.utils import parsedate_to_datetime
from typing import IO, Any, BinaryIO

from kvorum._shared.backup.objects import (
    ObjectExists,
    ObjectMissing,
    Store,
    StoredObject,
    StoreError,
    StoreUnavailable,
    check_name,
    is_name,
)
from kvorum._shared.backup.s3_client import Patience, Rejected, S3Client
from kvorum._shared.backup.streams import as_chunks, as_file, chunks_of

PART_BYTES = 8 << 20
PARTS_MAX = 10_000
READ_BYTES = 256 << 10
PAGE_OBJECTS = 1000
UPLOAD_IDLE_SECONDS = 3600
"""How long a multipart upload may go without a new part before its writer counts as dead."""

_LABEL = "kvorum-put"
_LOCATION = re.compile(r"s3://([A-Za-z0-9][\w.-]{0,254})(?:/([^\x00-\x1f?]*))?", re.ASCII | re.IGNORECASE)


def part_bytes(expected_bytes: int) -> int:
    """The part size for a multipart upload. With PARTS_MAX parts of this size, the object can be a quarter larger than
    expected, or 78 GiB if that is more."""
    return max(PART_BYTES, -(-expected_bytes * 5 // (4 * PARTS_MAX)))


class S3Store(Store):
    def __init__(self, location: str, patience: Patience | None = None) -> None:
        match = _LOCATION.fullmatch(location)
        if match is None:  # the location is not shown, because it may contain a password
            raise StoreError(
                "the location of a bucket is s3://BUCKET/PREFIX; the server goes into AWS_ENDPOINT_URL, and the "
                "credentials into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            )
        folders = [each for each in (match[2] or "").split("/") if each]
        if {".", ".."} & set(folders):
            raise StoreError(f"the prefix of {location} must not contain . or ..")
        self.location = "/".join([f"s3://{match[1]}", *folders])
        self._prefix = "".join(f"{each}/" for each in folders)
        self._client = S3Client(match[1], patience or Patience())
        self._has_conditions = True
        try:
            self._check_access()
        except StoreError:
            self.close()
            raise

    def put(self, name: str, data: bytes | Iterable[bytes], *, replace: bool = False, expected_bytes: int = 0) -> int:
        check_name(name)
        if not replace and self._label_of(name) is not None:
            raise self._exists(name)
        source = as_file(as_chunks(data))
        label = secrets.token_hex(16)
        part = source.read(part_bytes(expected_bytes))
        if len(part) < part_bytes(expected_bytes):
            return self._put_whole(name, label, replace, io.BytesIO(part))
        return self._upload(name, label, replace, part, source)

    def get(self, name: str) -> Generator[bytes]:
        """Yield the object's content. An interrupted download is resumed, unless the object was replaced."""
        check_name(name)
        version = None
        offset = 0
        attempts = 0
        started = time.monotonic()
        while True:
            response = self._open(name, offset)
            with closing(response["Body"]) as body:
                if offset and response.get("ETag") != version:
                    raise StoreUnavailable(f"{self.location}/{name} was replaced during its download")
                version = response.get("ETag")
                skip = 0 if response.get("ContentRange") else offset  # a server may ignore the range
                while isinstance(chunk := self._read(name, body), bytes):
                    if not chunk:
                        return
                    chunk, skip = chunk[skip:], max(0, skip - len(chunk))
                    if chunk:
                        offset += len(chunk)
                        yield chunk
                        attempts = 0
                        started = time.monotonic()
            # The download has failed, and `chunk` is the error from _read(). Only attempts without progress count.
            attempts += 1
            if not self._client.back_off(chunk, attempts, started):
                raise chunk

    def list(self, prefix: str = "", *, after: str = "") -> Iterator[StoredObject]:
        return self._list(prefix, after, PAGE_OBJECTS)

    def _first(self, prefix: str, after: str) -> str | None:
        return next((stored.name for stored in self._list(prefix, after, 1)), None)

    def _list(self, prefix: str, after: str, page_objects: int) -> Iterator[StoredObject]:
        # SeaweedFS omits objects unless the prefix is a whole folder, and the start lies within it and is no folder.
        # So the request asks for a little more, and the result is filtered.
        folder = prefix[: prefix.rfind("/") + 1]
        position = {"StartAfter": self._prefix + _just_before(after)} if after and after.startswith(folder) else {}
        while True:
            page = self._list_page(folder, page_objects, **position)
            for entry in page.get("Contents", []):
                name = entry["Key"].removeprefix(self._prefix)
                if entry["Key"].startswith(self._prefix + prefix) and is_name(name) and name > after:
                    yield StoredObject(name, entry["Size"], entry["LastModified"].timestamp())
            if not page["IsTruncated"]:
                return
            token = page.get("NextContinuationToken")
            if not token or token == position.get("ContinuationToken"):
                raise StoreError(f"cannot list {self.location}: the server does not support ListObjectsV2's paging")
            position = {"ContinuationToken": token}
            page_objects = PAGE_OBJECTS

    def delete(self, name: str) -> None:
        check_name(name)
        try:
            self._call("delete", name, "delete_object")
        except Rejected as error:
            if error.code != "NoSuchKey":
                raise

    def clean_up(self, prefixes: Sequence[str] = ("",), is_own: Callable[[str], bool] = bool) -> int:
        aborted = 0
        for name, upload, initiated in [each for prefix in prefixes for each in self._uploads(prefix)]:
            try:
                if is_own(name) and self._idle_seconds(name, upload, initiated) > UPLOAD_IDLE_SECONDS:
                    self._call("abort an upload of", name, "abort_multipart_upload", UploadId=upload)
                    aborted += 1
            except Rejected as error:
                if error.code != "NoSuchUpload":
                    raise
        return aborted

    def close(self) -> None:
        self._client.close()

    # ---- writing

    def _put_whole(self, name: str, label: str, replace: bool, file: IO[bytes]) -> int:
        size = file.seek(0, io.SEEK_END)
        self._commit(name, label, replace, "put_object", Metadata={_LABEL: label}, **_body(file))
        return size

    def _upload(self, name: str, label: str, replace: bool, part: bytes, source: BinaryIO) -> int:
        """Store `part` and the rest of `source` by a multipart upload or, if that is refused, via a temporary file."""
        try:
            upload = self._call("write", name, "create_multipart_upload", Metadata={_LABEL: label})["UploadId"]
        except Rejected as error:
            # 405, 501 and AccessDenied mean that multipart uploads are unsupported or forbidden.
            if error.status not in (405, 501) and error.code != "AccessDenied":
                raise
        else:
            return self._upload_parts(name, label, replace, upload, part, source)
        try:
            with tempfile.TemporaryFile() as file:
                file.write(part)
                shutil.copyfileobj(source, file)
                return self._put_whole(name, label, replace, file)
        except OSError as error:
            problem = f"multipart uploads are refused, and a temporary file failed: {error}"
            raise StoreUnavailable(f"cannot write {self.location}/{name}: {problem}") from error

    def _upload_parts(self, name: str, label: str, replace: bool, upload: str, part: bytes, source: BinaryIO) -> int:
        """Send `part` and the rest of `source` as the parts of the multipart upload with the ID `upload`, and complete
        it. Returns the object's size. After any failure, it tries to abort the upload."""
        size = 0
        part_size = len(part)
        parts: list[dict[str, Any]] = []
        try:
            while part:
                number = len(parts) + 1
                body = _body(io.BytesIO(part))
                response = self._call("write", name, "upload_part", UploadId=upload, PartNumber=number, **body)
                parts.append({"PartNumber": number, "ETag": response["ETag"]})
                size += len(part)
                part = source.read(part_size)
            completion = {"UploadId": upload, "MultipartUpload": {"Parts": parts}}
            self._commit(name, label, replace, "complete_multipart_upload", **completion)
        except BaseException:
            with suppress(StoreError):  # clean_up() aborts it later
                self._call("abort an upload of", name, "abort_multipart_upload", UploadId=upload, retry=False)
            raise
        return size

    def _commit(self, name: str, label: str, replace: bool, operation: str, **arguments: Any) -> None:
        """Make the request that creates the object: a PUT, or the completion of a multipart upload.

        Without `replace`, it carries `If-None-Match: *`; if the server does not support that, it is repeated without. A
        failed condition or an unknown upload counts as success if the object has our `label`, because an earlier
        attempt has then created it.
        """
        condition = {"IfNoneMatch": "*"} if self._has_conditions and not replace else {}
        try:
            self._call("write", name, operation, **arguments, **condition)
        except Rejected as error:
            if condition and (error.status == 501 or error.code in ("NotImplemented", "InvalidArgument")):
                self._commit(name, label, True, operation, **arguments)
                self._has_conditions = False
            elif error.status != 412 and error.code != "NoSuchUpload":
                raise
            elif self._label_of(name) != label:
                raise self._exists(name) if error.status == 412 else StoreUnavailable(str(error)) from None

    def _label_of(self, name: str) -> str | None:
        """The ID of the put() that has written the object. Empty if it has none, and None if there is no object."""
        try:
            metadata = self._call("look up", name, "head_object").get("Metadata", {})
        except Rejected as error:
            if error.status == 404:
                return None
            self._check_access()  # the response to a HEAD has no body that names the cause
            raise
        return next((str(value) for key, value in metadata.items() if key.lower() == _LABEL), "")

    def _exists(self, name: str) -> ObjectExists:
        return ObjectExists(f"{self.location}/{name} exists already")

    # ---- reading

    def _open(self, name: str, offset: int) -> dict[str, Any]:
        rest = {"Range": f"bytes={offset}-"} if offset else {}
        try:
            return self._call("read", name, "get_object", **rest)
        except Rejected as error:
            if error.code == "NoSuchKey":
                self._check_access()  # some servers give this code for a missing bucket too
                raise ObjectMissing(f"{self.location}/{name} does not exist") from None
            raise

    def _read(self, name: str, body: Any) -> bytes | StoreError:
        try:
            return bytes(body.read(READ_BYTES))
        except Exception as error:
            return self._client.explain(f"read {self.location}/{name}", error)

    def _check_access(self) -> None:
        self._list_page("", 1)

    def _list_page(self, prefix: str, size: int, **position: Any) -> dict[str, Any]:
        action = f"list {self.location}"
        page = self._client.call(action, "list_objects_v2", Prefix=self._prefix + prefix, MaxKeys=size, **position)
        if "IsTruncated" not in page:
            raise StoreError(f"cannot {action}: the response is not a listing; check AWS_ENDPOINT_URL")
        return page

    # ---- unfinished uploads

    def _uploads(self, prefix: str) -> Iterator[tuple[str, str, float | None]]:
        """The name, ID and start time of each unfinished upload. There are none if the server cannot list them; it must
        then expire them itself."""
        action = f"list the unfinished uploads of {self.location}"
        position: dict[str, Any] = {}
        while True:
            try:
                page = self._client.call(action, "list_multipart_uploads", Prefix=self._prefix + prefix, **position)
            except Rejected as error:
                if error.status == 501:
                    return
                raise
            for entry in page.get("Uploads", []):
                name = entry["Key"].removeprefix(self._prefix)
                if entry["Key"].startswith(self._prefix + prefix) and is_name(name):
                    yield name, entry["UploadId"], entry["Initiated"].timestamp() if "Initiated" in entry else None
            following = {key: page[f"Next{key}"] for key in ("KeyMarker", "UploadIdMarker") if page.get(f"Next{key}")}
            # Also stop if the server gives no new markers, which would repeat this page forever.
            if not page.get("IsTruncated") or following in ({}, position):
                return
            position = following

    def _idle_seconds(self, name: str, upload: str, initiated: float | None) -> float:
        """The time since the last activity of an upload, by the server's clock. 0 if the server does not tell."""
        times = [] if initiated is None else [initiated]
        marker = 0
        while True:
            page = self._call("list the parts of", name, "list_parts", UploadId=upload, PartNumberMarker=marker)
            times += [part["LastModified"].timestamp() for part in page.get("Parts", [])]
            if not page.get("IsTruncated") or page.get("NextPartNumberMarker", 0) <= marker:
                break
            marker = page["NextPartNumberMarker"]
        date = page["ResponseMetadata"]["HTTPHeaders"].get("date")
        now = parsedate_to_datetime(date).timestamp() if date else time.time()
        return now - max(times, default=now)

    def _call(self, verb: str, name: str, operation: str, **arguments: Any) -> dict[str, Any]:
        return self._client.call(f"{verb} {self.location}/{name}", operation, Key=self._prefix + name, **arguments)


def _just_before(name: str) -> str:
    """A StartAfter value for a listing that includes all names after `name`. No object or folder has it as its name."""
    if name.endswith("/"):
        return name
    return name[:-1] + chr(ord(name[-1]) - 1).replace("/", ".") + "~"


def _body(file: IO[bytes]) -> dict[str, Any]:
    digest = hashlib.md5(usedforsecurity=False)
    file.seek(0)
    for chunk in chunks_of(file):
        digest.update(chunk)
    return {"Body": file, "ContentMD5": base64.b64encode(digest.digest()).decode()}
