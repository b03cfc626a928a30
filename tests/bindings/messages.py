"""Translates etcd's requests into driver commands, and their results into etcd's responses, for tests/checkers."""

from __future__ import annotations

from typing import Any

from kvorum import etcd_pb2 as pb
from kvorum.txn import prefix_end
from tests.bindings.driver import Json

_RELATIONS = {pb.Compare.EQUAL: "=", pb.Compare.NOT_EQUAL: "!=", pb.Compare.LESS: "<", pb.Compare.GREATER: ">"}
OPERANDS = {
    "value": "value",
    "version": "version",
    "create": "create_revision",
    "mod": "mod_revision",
    "lease": "lease",
}
"""The field of a Compare for each target."""
_RESPONSE_FIELDS = {
    pb.RangeResponse: "response_range",
    pb.PutResponse: "response_put",
    pb.DeleteRangeResponse: "response_delete_range",
    pb.TxnResponse: "response_txn",
}


def command_of(request: Any) -> Json:
    """The command for a range, put, delete or txn request."""
    if isinstance(request, pb.PutRequest):
        return {"op": "put", "key": request.key, "value": request.value} | _set(request, "lease", "prev_kv")
    if isinstance(request, pb.DeleteRangeRequest):
        return {"op": "delete"} | _selection(request) | _set(request, "prev_kv")
    if isinstance(request, pb.RangeRequest):
        options = _set(request, "revision", "limit", "serializable", "keys_only", "count_only")
        if request.sort_order:
            options["sort_order"] = pb.RangeRequest.SortOrder.Name(request.sort_order).lower()
            options["sort_target"] = pb.RangeRequest.SortTarget.Name(request.sort_target).lower()
        return {"op": "get"} | _selection(request) | options
    return {
        "op": "txn",
        "if": [_comparison(compare) for compare in request.compare],
        "then": [command_of(_inner(op)) for op in request.success],
        "else": [command_of(_inner(op)) for op in request.failure],
    }


def _set(request: Any, *fields: str) -> Json:
    return {field: getattr(request, field) for field in fields if getattr(request, field)}


def _selection(request: Any) -> Json:
    if request.range_end == prefix_end(request.key):
        return {"key": request.key, "prefix": True}
    return {"key": request.key} | ({"end": request.range_end} if request.range_end else {})


def _comparison(compare: pb.Compare) -> Json:
    target = pb.Compare.CompareTarget.Name(compare.target).lower()
    found = {"key": compare.key, "target": target, "is": _RELATIONS[compare.result]}
    return (
        found
        | {"operand": getattr(compare, OPERANDS[target])}
        | ({"end": compare.range_end} if compare.range_end else {})
    )


def _inner(op: pb.RequestOp) -> Any:
    return getattr(op, str(op.WhichOneof("request")))


def response_of(request: Any, result: Json) -> Any:
    header = pb.ResponseHeader(revision=result.get("revision", 0))
    if isinstance(request, pb.PutRequest):
        return pb.PutResponse(header=header, prev_kv=result["prev"] and key_value(result["prev"]))
    if isinstance(request, pb.DeleteRangeRequest):
        return pb.DeleteRangeResponse(header=header, deleted=result["deleted"], prev_kvs=map(key_value, result["prev"]))
    if isinstance(request, pb.RangeRequest):
        kvs = map(key_value, result["pairs"])
        return pb.RangeResponse(header=header, kvs=kvs, count=result["count"], more=result["more"])
    branch = request.success if result["succeeded"] else request.failure
    inner = [response_of(_inner(op), one) for op, one in zip(branch, result["results"], strict=True)]
    responses = [pb.ResponseOp(**{_RESPONSE_FIELDS[type(response)]: response}) for response in inner]
    return pb.TxnResponse(header=header, succeeded=result["succeeded"], responses=responses)


def key_value(pair: Json) -> pb.KeyValue:
    return pb.KeyValue(
        key=pair["key"],
        value=pair["value"],
        create_revision=pair["create"],
        mod_revision=pair["mod"],
        version=pair["version"],
        lease=pair["lease"],
    )


def event_of(event: Json) -> pb.Event:
    kind = {"put": pb.Event.PUT, "delete": pb.Event.DELETE}[event["type"]]
    return pb.Event(type=kind, kv=key_value(event["pair"]), prev_kv=event["prev"] and key_value(event["prev"]))
