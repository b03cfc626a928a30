"""Synthetic Pods as Kubernetes' API server stores them: protobuf with little text that is unique, and `managedFields`.

Names, identifiers, digests, addresses and times are random, and the rest repeats as it does in a real Pod. RocksDB
compresses each value alone, so only the repetition within one Pod matters.
"""

from __future__ import annotations

import json
import random
import uuid

from storage import protobuf

SETTINGS = (
    "DATABASE_HOST", "DATABASE_PORT", "DATABASE_NAME", "CACHE_URL", "QUEUE_URL", "LOG_LEVEL", "LOG_FORMAT", "REGION",
    "POD_NAME", "POD_NAMESPACE", "TRACING_ENDPOINT", "FEATURE_FLAGS", "WORKER_COUNT", "REQUEST_TIMEOUT",
)  # fmt: skip
CONDITIONS = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled")
CONTAINERS = ("app", "proxy")
TOKEN_PATH = "/var/run/secrets/kubernetes.io/serviceaccount"

Fields = dict[str, "Fields"]


def _message(*fields: str | bytes) -> bytes:
    encoded = (field.encode() if isinstance(field, str) else field for field in fields)
    return b"".join(protobuf.field(protobuf.varint(8 * number + 2), field) for number, field in enumerate(encoded, 1))


def _hex(rng: random.Random, digits: int) -> str:
    return rng.randbytes(digits // 2).hex()


def _uid(rng: random.Random) -> str:
    return str(uuid.UUID(bytes=rng.randbytes(16)))


def _time(rng: random.Random) -> bytes:
    return b"\x08" + protobuf.varint(1_790_000_000 + rng.randrange(10**7)) + b"\x10\0"


def _owned(*names: str) -> Fields:
    return {".": {}, **{f"f:{name}": {} for name in names}}


def _managed_spec(labels: list[str], owner: str) -> Fields:
    probe = _owned("failureThreshold", "periodSeconds", "successThreshold", "timeoutSeconds")
    container: Fields = {
        **_owned("args", "image", "imagePullPolicy", "name", "terminationMessagePath", "terminationMessagePolicy"),
        "f:env": {f'k:{{"name":"{name}"}}': _owned("name", "value") for name in SETTINGS[:8]},
        "f:ports": {'k:{"containerPort":8080,"protocol":"TCP"}': _owned("containerPort", "name", "protocol")},
        "f:readinessProbe": {**probe, "f:httpGet": _owned("path", "port", "scheme")},
        "f:resources": {"f:limits": _owned("memory"), "f:requests": _owned("cpu", "memory")},
    }
    return {
        "f:metadata": {"f:labels": _owned(*labels), "f:ownerReferences": {f'k:{{"uid":"{owner}"}}': {}}},
        "f:spec": {
            **_owned("dnsPolicy", "enableServiceLinks", "restartPolicy", "schedulerName", "securityContext"),
            "f:containers": {f'k:{{"name":"{name}"}}': container for name in CONTAINERS},
        },
    }


def _managed_status() -> Fields:
    condition = _owned("lastProbeTime", "lastTransitionTime", "status", "type")
    return {
        "f:status": {
            **_owned("containerStatuses", "hostIP", "hostIPs", "phase", "podIP", "podIPs", "startTime"),
            "f:conditions": {f'k:{{"type":"{name}"}}': condition for name in CONDITIONS},
        }
    }


def _manager(rng: random.Random, name: str, fields: Fields) -> bytes:
    return _message(name, "Update", "v1", _time(rng), "FieldsV1", json.dumps(fields, separators=(",", ":")))


def pod(rng: random.Random) -> tuple[bytes, bytes]:
    """A key and its value."""
    application, template, owner = f"service-{rng.randrange(500)}", _hex(rng, 10), _uid(rng)
    name, namespace = f"{application}-{template}-{_hex(rng, 6)}", f"team-{rng.randrange(50)}"
    labels = {
        "app.kubernetes.io/name": application,
        "app.kubernetes.io/part-of": namespace,
        "pod-template-hash": template,
    }
    metadata = _message(
        name,
        f"{application}-{template}-",
        namespace,
        _uid(rng),
        _time(rng),
        *(_message(*label) for label in labels.items()),
        _message("checksum/config", _hex(rng, 64)),
        _message("ReplicaSet", f"{application}-{template}", owner, "apps/v1"),
        _manager(rng, "kube-controller-manager", _managed_spec(list(labels), owner)),
        _manager(rng, "kubelet", _managed_status()),
    )
    volume = f"kube-api-access-{_hex(rng, 6)}"
    containers, statuses = [], []
    for container in CONTAINERS:
        image = f"registry.example.com/{namespace}/{application}-{container}"
        tagged = f"{image}:1.{rng.randrange(99)}.0"
        settings = [_message(setting, _hex(rng, 12)) for setting in rng.sample(SETTINGS, 8)]
        mount = _message(volume, TOKEN_PATH)
        containers.append(_message(container, tagged, *settings, mount, "/dev/termination-log", "IfNotPresent"))
        digest, identifier = f"{image}@sha256:{_hex(rng, 64)}", f"containerd://{_hex(rng, 64)}"
        statuses.append(_message(container, _time(rng), tagged, digest, identifier, mount))
    sources = _message(volume, "token", "kube-root-ca.crt", "ca.crt", "namespace", "v1", "metadata.namespace")
    tolerations = [_message(f"node.kubernetes.io/{why}", "Exists", "NoExecute") for why in ("not-ready", "unreachable")]
    node = f"node-{rng.randrange(300)}"
    spec = _message(sources, *containers, "Always", "ClusterFirst", "default", node, "default-scheduler", *tolerations)
    address = "10." + ".".join(map(str, rng.randbytes(3)))
    conditions = [_message(condition, "True", _time(rng)) for condition in CONDITIONS]
    status = _message("Running", *conditions, address, _time(rng), *statuses, "Burstable")
    value = b"k8s\0" + _message(_message("v1", "Pod"), _message(metadata, spec, status))
    return f"/registry/pods/{namespace}/{name}".encode(), value
