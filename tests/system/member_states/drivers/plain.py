"""The driver for grpcio and for JSON over HTTP; the argument says which. __init__.py has the protocol.

Neither knows about etcd, so this does what a simple application would: it repeats no call, and goes on renewing a lease
after an error.
"""

import base64
import contextlib
import http.client
import json
import os
import queue
import sys
import threading
import time

import grpc

from kvorum import etcd_pb2 as pb

ERRORS = (grpc.RpcError, OSError, http.client.HTTPException)
RENEWAL_SECONDS = 1.0
RETRY_SECONDS = 0.3


class Grpc:
    def __init__(self, name, endpoints):
        # grpcio shares a connection among the channels of a process, unless their options differ.
        options = [("grpc.primary_user_agent", name), ("grpc.enable_http_proxy", 0)]
        self._channel = grpc.insecure_channel(f"ipv4:{endpoints}", options)

    def get(self):
        self._call("KV/Range", pb.RangeRequest(key=b"key"))

    def put(self):
        self._call("KV/Put", pb.PutRequest(key=b"key", value=b"v"))

    def grant(self, ttl):
        return pb.LeaseGrantResponse.FromString(self._call("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=ttl))).ID

    def watch(self):
        """Yields the values in each response."""
        with self._stream("Watch/Watch") as (send, responses):
            send(pb.WatchRequest(create_request={"key": b"clock"}))
            for response in map(pb.WatchResponse.FromString, responses):
                if response.canceled:
                    return
                yield [event.kv.value for event in response.events]

    def keep_alive(self, lease):
        with self._stream("Lease/LeaseKeepAlive") as (send, responses):
            send(request := pb.LeaseKeepAliveRequest(ID=lease))
            for _ in responses:
                time.sleep(RENEWAL_SECONDS)
                send(request)

    def _call(self, method, request):
        return self._channel.unary_unary(f"/etcdserverpb.{method}")(request.SerializeToString())

    @contextlib.contextmanager
    def _stream(self, method):
        requests = queue.SimpleQueue()
        start = self._channel.stream_stream(f"/etcdserverpb.{method}", lambda request: request.SerializeToString())
        try:
            yield requests.put, start(iter(requests.get, None))
        finally:
            requests.put(None)


class Json:
    """Each request has its own connection, to the first endpoint that accepts it, as with curl and a name that has
    several addresses."""

    def __init__(self, name, endpoints):
        self._endpoints = endpoints.split(",")

    def get(self):
        self._call("kv/range", {"key": _encoded(b"key")})

    def put(self):
        self._call("kv/put", {"key": _encoded(b"key"), "value": _encoded(b"v")})

    def grant(self, ttl):
        return self._call("lease/grant", {"TTL": ttl})["ID"]

    def watch(self):
        with self._post("watch", {"create_request": {"key": _encoded(b"clock")}}) as lines:
            for line in lines:
                result = json.loads(line).get("result")
                if not result or result.get("canceled"):
                    raise http.client.HTTPException(line)
                yield [base64.b64decode(event["kv"]["value"]) for event in result.get("events", ())]

    def keep_alive(self, lease):
        while "result" in self._call("lease/keepalive", {"ID": lease}, RENEWAL_SECONDS):
            time.sleep(RENEWAL_SECONDS)

    def _call(self, path, request, timeout=None):
        with self._post(path, request, timeout) as response:
            return json.loads(response.readline() or "{}")

    @contextlib.contextmanager
    def _post(self, path, request, timeout=None):
        with contextlib.closing(self._connect(timeout)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            response = connection.getresponse()
            if response.status != 200:
                raise http.client.HTTPException(response.read())
            yield response

    def _connect(self, timeout):
        for endpoint in self._endpoints:
            connection = http.client.HTTPConnection(endpoint, timeout=timeout)
            with contextlib.suppress(OSError):
                connection.connect()
                return connection
        raise ConnectionError("no endpoint accepts a connection")


def _encoded(data):
    return base64.b64encode(data).decode()


class Commands:
    """Each runs in a thread of its own."""

    def __init__(self, name, client):
        self._name, self._client = name, client

    def get(self, id):
        self._call(id, self._client.get)

    def put(self, id):
        self._call(id, self._client.put)

    def watch(self):
        try:
            for values in self._client.watch():
                self._report(f"event {values[-1].decode()}" if values else "created")
            self._report("ended")
        except ERRORS as error:
            self._report("ended", error)

    def lease(self, ttl):
        try:
            lease = self._client.grant(int(ttl))
        except ERRORS as error:
            self._report("refused", error)
            return
        self._report(f"granted {lease}")
        while True:
            with contextlib.suppress(*ERRORS):
                self._client.keep_alive(lease)
            time.sleep(RETRY_SECONDS)

    def _call(self, id, call):
        try:
            call()
            self._report(f"done {id}")
        except ERRORS as error:
            self._report(f"failed {id}", error)

    def _report(self, text, error=""):
        words = str(error.details() if isinstance(error, grpc.RpcError) else error).split()
        os.write(sys.stdout.fileno(), " ".join([self._name, text, *words]).encode() + b"\n")


def main():
    library, clients = {"grpcio": Grpc, "json": Json}[sys.argv[1]], {}
    for name, command, *arguments in map(str.split, sys.stdin):
        if command == "open":
            clients[name] = Commands(name, library(name, *arguments))
        else:
            threading.Thread(target=getattr(clients[name], command), args=arguments, daemon=True).start()


if __name__ == "__main__":
    main()
