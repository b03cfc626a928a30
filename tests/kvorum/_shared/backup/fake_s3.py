"""A small S3 server in a thread, with the faults and omissions of real ones. It checks keys, but no signatures."""

from __future__ import annotations

import base64
import hashlib
import re
import secrets
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Literal
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

ACCESS_KEY, SECRET_KEY, BUCKET = "dummy-access-key", "dummy-secret-key", "backups"

Response = tuple[int, dict[str, str], bytes]
Fault = Literal["hang", "reset", "lose response", "cut body", "stall body", "alter request"] | Response


@dataclass
class Blob:
    data: bytes
    metadata: dict[str, str] = field(default_factory=dict)
    modified: float = field(default_factory=time.time)

    @property
    def etag(self) -> str:
        return f'"{hashlib.md5(self.data).hexdigest()}"'


@dataclass
class Upload:
    key: str
    metadata: dict[str, str] = field(default_factory=dict)
    initiated: float = field(default_factory=time.time)
    parts: dict[int, Blob] = field(default_factory=dict)


@dataclass
class Request:
    operation: str
    bucket: str
    key: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes

    @property
    def metadata(self) -> dict[str, str]:
        return {name: value for name, value in self.headers.items() if name.startswith("x-amz-meta-")}


def elements(**children: object) -> str:
    return "".join(f"<{name}>{escape(str(value))}</{name}>" for name, value in children.items())


def document(root: str, content: str, status: int = 200) -> Response:
    return status, {"Content-Type": "application/xml"}, f"<{root}>{content}</{root}>".encode()


def error(status: int, code: str, message: str = "refused") -> Response:
    return document("Error", elements(Code=code, Message=message), status)


def iso(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")


class FakeS3(ThreadingHTTPServer):
    """Each operation is a method with boto3's name. Tests may change the attributes at any time."""

    def __init__(self, tls: ssl.SSLContext | None = None, host: str = "127.0.0.1") -> None:
        super().__init__((host, 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.endpoint = f"{'https' if tls else 'http'}://{host}:{self.server_address[1]}"
        self.location = f"s3://{BUCKET}/archive"
        self.environment: dict[str, str] = {}
        self.bucket = BUCKET
        self.objects: dict[str, Blob] = {}
        self.uploads: dict[str, Upload] = {}
        self.operations: list[str] = []
        self.page_size = 1000
        self.conditions: Literal["honour", "ignore", "reject"] = "honour"
        self.has_ranges = True
        self.choose_fault: Callable[[Request], Fault | None] = lambda request: None
        self.stopped = threading.Event()
        self.lock = threading.RLock()
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def stop(self) -> None:
        self.stopped.set()
        self.shutdown()
        self.server_close()

    def fail(self, operation: str, *faults: Fault | None) -> None:
        """Give the next requests of this operation these faults, one each."""
        pending = list(faults)
        self.choose_fault = lambda request: pending.pop(0) if pending and request.operation == operation else None

    def respond(self, request: Request) -> Response:
        if f"Credential={ACCESS_KEY}/" not in request.headers.get("authorization", ""):
            return error(403, "InvalidAccessKeyId")
        if request.bucket != self.bucket:
            return error(404, "NoSuchBucket")
        if any(name.startswith(("x-amz-checksum", "x-amz-sdk-checksum", "x-amz-trailer")) for name in request.headers):
            return error(400, "InvalidRequest", "unsupported checksum header")
        digest = base64.b64encode(hashlib.md5(request.body).digest()).decode()
        if request.headers.get("content-md5", digest) != digest:
            return error(400, "BadDigest")
        if "uploadId" in request.query and request.query["uploadId"] not in self.uploads:
            return error(404, "NoSuchUpload")
        if "if-none-match" in request.headers:
            if self.conditions == "reject":
                return error(501, "NotImplemented")
            if self.conditions == "honour" and request.key in self.objects:
                return error(412, "PreconditionFailed")
        return getattr(self, request.operation)(request)

    def put_object(self, request: Request) -> Response:
        blob = self.objects[request.key] = Blob(request.body, request.metadata)
        return 200, {"ETag": blob.etag}, b""

    def get_object(self, request: Request) -> Response:
        if (blob := self.objects.get(request.key)) is None:
            return error(404, "NoSuchKey")
        headers, size = {"ETag": blob.etag, **blob.metadata}, len(blob.data)
        if self.has_ranges and "range" in request.headers:
            start = int(request.headers["range"].removeprefix("bytes=").removesuffix("-"))
            return 206, {**headers, "Content-Range": f"bytes {start}-{size - 1}/{size}"}, blob.data[start:]
        return 200, headers, blob.data

    head_object = get_object

    def delete_object(self, request: Request) -> Response:
        self.objects.pop(request.key, None)
        return 204, {}, b""

    def list_objects_v2(self, request: Request) -> Response:
        after = request.query.get("continuation-token") or request.query.get("start-after", "")
        keys = sorted(key for key in self.objects if key.startswith(request.query["prefix"]) and key > after)
        page = keys[: min(self.page_size, int(request.query["max-keys"]))]
        content = self._paging(page, keys, NextContinuationToken=page[-1] if page else "")
        for key in page:
            blob = self.objects[key]
            content += f"<Contents>{elements(Key=key, Size=len(blob.data), LastModified=iso(blob.modified))}</Contents>"
        return document("ListBucketResult", content)

    def create_multipart_upload(self, request: Request) -> Response:
        self.uploads[upload := secrets.token_hex(8)] = Upload(request.key, request.metadata)
        return document("InitiateMultipartUploadResult", elements(UploadId=upload))

    def upload_part(self, request: Request) -> Response:
        blob = self.uploads[request.query["uploadId"]].parts[int(request.query["partNumber"])] = Blob(request.body)
        return 200, {"ETag": blob.etag}, b""

    def complete_multipart_upload(self, request: Request) -> Response:
        upload = self.uploads.pop(request.query["uploadId"])
        parts = [upload.parts[int(number)] for number in re.findall(rb"<PartNumber>(\d+)<", request.body)]
        blob = self.objects[upload.key] = Blob(b"".join(part.data for part in parts), upload.metadata)
        return document("CompleteMultipartUploadResult", elements(ETag=blob.etag))

    def abort_multipart_upload(self, request: Request) -> Response:
        del self.uploads[request.query["uploadId"]]
        return 204, {}, b""

    def list_multipart_uploads(self, request: Request) -> Response:
        after = request.query.get("key-marker", ""), request.query.get("upload-id-marker", "")
        found = sorted((each.key, upload) for upload, each in self.uploads.items())
        found = [each for each in found if each[0].startswith(request.query["prefix"]) and each > after]
        page = found[: self.page_size]
        last = page[-1] if page else after
        content = self._paging(page, found, NextKeyMarker=last[0], NextUploadIdMarker=last[1])
        for key, upload in page:
            initiated = iso(self.uploads[upload].initiated)
            content += f"<Upload>{elements(Key=key, UploadId=upload, Initiated=initiated)}</Upload>"
        return document("ListMultipartUploadsResult", content)

    def list_parts(self, request: Request) -> Response:
        parts = self.uploads[request.query["uploadId"]].parts
        numbers = sorted(number for number in parts if number > int(request.query.get("part-number-marker", 0)))
        page = numbers[: self.page_size]
        content = self._paging(page, numbers, NextPartNumberMarker=max(page, default=0))
        for number in page:
            content += f"<Part>{elements(PartNumber=number, LastModified=iso(parts[number].modified))}</Part>"
        return document("ListPartsResult", content)

    @staticmethod
    def _paging(page: list[Any], everything: list[Any], **markers: object) -> str:
        return elements(IsTruncated="true", **markers) if page != everything else elements(IsTruncated="false")


def operation_of(method: str, key: str, query: dict[str, str]) -> str:
    if "uploads" in query:
        return "create_multipart_upload" if method == "POST" else "list_multipart_uploads"
    if "uploadId" in query:
        names = {"PUT": "upload_part", "POST": "complete_multipart_upload", "DELETE": "abort_multipart_upload"}
        return names.get(method, "list_parts")
    return f"{method.lower()}_object" if key else "list_objects_v2"


class Handler(BaseHTTPRequestHandler):
    server: FakeS3
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        with suppress(ConnectionError, ssl.SSLError):  # the client has given up, or was killed
            super().handle()

    def serve(self) -> None:
        url, size = urlsplit(self.path), int(self.headers.get("Content-Length", 0))
        bucket, _, key = unquote(url.path)[1:].partition("/")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        headers = {name.lower(): value for name, value in self.headers.items()}
        request = Request(operation_of(self.command, key, query), bucket, key, query, headers, self.rfile.read(size))
        self.close_connection = True
        if len(request.body) < size or self.server.stopped.is_set():
            return
        with self.server.lock:
            self.server.operations.append(request.operation)
            fault = self.server.choose_fault(request)
            if fault == "alter request":
                request.body += b"x"
            if fault not in ("hang", "reset"):
                status, fields, body = fault if isinstance(fault, tuple) else self.server.respond(request)
        if fault not in ("hang", "reset", "lose response"):
            self.send_response(status)
            for name, value in {**fields, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.close_connection = fault in ("cut body", "stall body")
            if self.command != "HEAD":
                self.wfile.write(body[: len(body) // 2] if self.close_connection else body)
        if fault in ("hang", "stall body"):
            self.server.stopped.wait()

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def log_message(self, format: str, *args: Any) -> None:
        """FakeS3.operations is the log."""
