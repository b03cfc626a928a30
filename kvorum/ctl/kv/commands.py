"""Key-value commands: put, get, del, txn, compaction.

Each command builds its request in a separate function, which txn reuses for the operations in its input.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import click

from kvorum import etcd_pb2 as pb
from kvorum import txn
from kvorum._shared.cli import progress
from kvorum.core import api
from kvorum.core.api import Request
from kvorum.ctl.base import go_format, long_calls
from kvorum.ctl.base.errors import Exit, Failure, warn
from kvorum.ctl.base.options import Command, LineCommand, Settings, with_settings
from kvorum.ctl.base.parameter_types import Bytes, Revision
from kvorum.sync.client import Client
from kvorum.wire import Method

RANGE_PAUSE_SECONDS = 2

_ORDERS = {"": pb.RangeRequest.NONE, "ASCEND": pb.RangeRequest.ASCEND, "DESCEND": pb.RangeRequest.DESCEND}
_TARGETS = {
    "": pb.RangeRequest.KEY,
    "CREATE": pb.RangeRequest.CREATE,
    "KEY": pb.RangeRequest.KEY,
    "MODIFY": pb.RangeRequest.MOD,
    "VALUE": pb.RangeRequest.VALUE,
    "VERSION": pb.RangeRequest.VERSION,
}


def read_stdin() -> bytes:
    return b"" if sys.stdin is None or sys.stdin.isatty() else sys.stdin.buffer.read()


# ---- put


def put_request(
    words: tuple[bytes, ...], *, lease: str, prev_kv: bool, ignore_value: bool, ignore_lease: bool
) -> pb.PutRequest:
    """Build the request of `put` from its arguments and flags.

    Raises:
      Failure: a wrong number of arguments; a value together with --ignore-value; a lease that is not hexadecimal.
    """
    if ignore_value and len(words) != 1:
        raise Failure(Exit.BAD_ARGS, "put command needs only 1 argument when 'ignore-value' is set")
    value = b""
    if not ignore_value:
        # Without a second argument, the value is standard input, which must not be empty.
        given = words[1:] or tuple(filter(None, [read_stdin()] if words else []))
        if len(words) > 2 or not given:
            raise Failure(Exit.BAD_ARGS, "put command needs 1 argument and input from stdin or 2 arguments")
        value = given[0]
    if ignore_lease and lease != "0":
        raise Failure(Exit.BAD_ARGS, "--lease cannot be given when 'ignore-lease' is set")
    try:
        lease_id = go_format.integer(lease, 16)
    except ValueError:
        raise Failure(Exit.BAD_ARGS, f"bad lease ID ({lease!r}), expecting ID in Hex") from None
    return txn.put_request(words[0], value, lease_id, prev_kv, ignore_value=ignore_value, ignore_lease=ignore_lease)


@click.command("put", cls=Command, short_help="Puts the given key into the store")
@click.argument("words", nargs=-1, type=Bytes(), metavar="KEY [VALUE]")
@click.option("--lease", default="0", metavar="HEX", help="Attach the key to the lease with this hexadecimal ID.")
@click.option("--prev-kv", is_flag=True, help="Print the previous key-value pair.")
@click.option("--ignore-value", is_flag=True, help="Keep the key's current value. The key must exist.")
@click.option("--ignore-lease", is_flag=True, help="Keep the key's current lease. The key must exist.")
@with_settings
def put(settings: Settings, words: tuple[bytes, ...], **options: Any) -> None:
    """Sets KEY to VALUE. If VALUE is omitted, it is read from standard input."""
    printer = settings.printer()
    printer.refuse("table")
    request = put_request(words, **options)
    with settings.connected() as client:
        printer.put(_call(client, Method.PUT, request, pb.PutResponse))


# ---- get


def range_request(
    words: tuple[bytes, ...],
    *,
    consistency: str,
    order: str,
    sort_by: str,
    limit: int,
    prefix: bool,
    from_key: bool,
    rev: int,
    keys_only: bool,
    count_only: bool,
    min_create_rev: int,
    max_create_rev: int,
    min_mod_rev: int,
    max_mod_rev: int,
    **_: bool,
) -> pb.RangeRequest:
    """Build the request of `get` from its arguments and flags.

    Raises:
      Failure: options that contradict each other, a wrong number of arguments, an unknown order or consistency.
    """
    if keys_only and count_only:
        raise Failure(Exit.BAD_ARGS, "`--keys-only` and `--count-only` cannot be set at the same time, choose one")
    if consistency not in ("l", "s"):
        raise Failure(Exit.BAD_FEATURE, f'unknown consistency flag "{consistency}"')
    if order.upper() not in _ORDERS:
        raise Failure(Exit.BAD_FEATURE, f"bad sort order {order}")
    if sort_by.upper() not in _TARGETS:
        raise Failure(Exit.BAD_FEATURE, f"bad sort target {sort_by}")
    key, end = _key_range("get", words, prefix, from_key)
    return pb.RangeRequest(
        key=key,
        range_end=end,
        limit=limit,
        revision=rev,
        sort_order=_ORDERS[order.upper()],
        sort_target=_TARGETS[sort_by.upper()],
        serializable=consistency == "s",
        keys_only=keys_only,
        count_only=count_only,
        min_create_revision=min_create_rev,
        max_create_revision=max_create_rev,
        min_mod_revision=min_mod_rev,
        max_mod_revision=max_mod_rev,
    )


def _key_range(command: str, words: tuple[bytes, ...], prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """The key and the range end of a request, from the arguments and flags of `get` or `del`.

    An empty end selects one key, and an end of one zero byte all keys from the key on.
    """
    if prefix and from_key:
        raise Failure(Exit.BAD_ARGS, "`--prefix` and `--from-key` cannot be set at the same time, choose one")
    if not 1 <= len(words) <= 2:
        raise Failure(
            Exit.BAD_ARGS, f"{command} command needs one argument as key and an optional argument as range_end"
        )
    key = words[0]
    if len(words) == 2:
        if prefix or from_key:
            raise Failure(
                Exit.BAD_ARGS,
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            )
        return key, words[1]
    if prefix:
        return txn.prefix_range(key)
    return (key or b"\0", b"\0") if from_key else (key, b"")


_NOT_NEGATIVE = Revision()


@click.command("get", cls=Command, short_help="Gets the key or a range of keys")
@click.argument("words", nargs=-1, type=Bytes(), metavar="KEY [RANGE_END]")
@click.option(
    "--consistency",
    default="l",
    metavar="l|s",
    help="l: linearizable read. s: serializable read, which can be stale.  [default: l]",
)
@click.option("--order", default="", metavar="ASCEND|DESCEND", help="Sort the results in this order.")
@click.option(
    "--sort-by", default="", metavar="CREATE|KEY|MODIFY|VALUE|VERSION", help="Sort the results by this field."
)
@click.option("--limit", default=0, type=_NOT_NEGATIVE, help="Return at most this many keys.  [default: all]")
@click.option("--prefix", is_flag=True, help="Select all keys that start with KEY.")
@click.option("--from-key", is_flag=True, help="Select all keys that are greater than or equal to KEY.")
@click.option("--rev", default=0, type=_NOT_NEGATIVE, help="Read at this revision.  [default: the latest]")
@click.option("--keys-only", is_flag=True, help="Print only the keys.")
@click.option("--count-only", is_flag=True, help="Print only the number of keys. Requires --write-out=fields.")
@click.option("--print-value-only", is_flag=True, help="Print only the values. Requires --write-out=simple.")
@click.option(
    "--min-create-rev", default=0, type=_NOT_NEGATIVE, help="Return only keys created at or after this revision."
)
@click.option(
    "--max-create-rev", default=0, type=_NOT_NEGATIVE, help="Return only keys created at or before this revision."
)
@click.option(
    "--min-mod-rev", default=0, type=_NOT_NEGATIVE, help="Return only keys last modified at or after this revision."
)
@click.option(
    "--max-mod-rev", default=0, type=_NOT_NEGATIVE, help="Return only keys last modified at or before this revision."
)
@click.option(
    "--stream",
    is_flag=True,
    help="Stream a large range in chunks. Cannot be combined with sorting or the revision filters.",
)
@with_settings
def get(settings: Settings, words: tuple[bytes, ...], **options: Any) -> None:
    """Prints KEY and its value, or all keys in the range [KEY, RANGE_END) and their values."""
    request = range_request(words, **options)
    if request.count_only and settings.write_out != "fields":
        raise Failure(Exit.BAD_ARGS, "--count-only is only for `--write-out=fields`")
    printer = settings.printer(values_only=options["print_value_only"])
    printer.refuse("table")
    progress.keep_out_of_output()
    with settings.connected() as client, progress.task("Reading"):
        if not options["stream"]:
            printer.get(_call(client, Method.RANGE, request, pb.RangeResponse, idempotent=True))
        elif printer.format == "simple":
            for part in client.stream(request):
                progress.count(len(part.kvs), "keys read")
                printer.get(part)
        else:  # print one merged response; only the last chunk has the header
            whole = pb.RangeResponse()
            for part in client.stream(request):
                progress.count(len(part.kvs), "keys read")
                whole.MergeFrom(part)
            printer.get(whole)


# ---- del


def delete_request(
    words: tuple[bytes, ...], *, prefix: bool, from_key: bool, prev_kv: bool, **_: bool
) -> pb.DeleteRangeRequest:
    """Build the request of `del` from its arguments and flags.

    Raises:
      Failure: a wrong number of arguments, or options that contradict each other.
    """
    key, end = _key_range("del", words, prefix, from_key)
    return pb.DeleteRangeRequest(key=key, range_end=end, prev_kv=prev_kv)


@click.command("del", cls=Command, short_help="Removes the key or a range of keys [KEY, RANGE_END)")
@click.argument("words", nargs=-1, type=Bytes(), metavar="KEY [RANGE_END]")
@click.option("--prefix", is_flag=True, help="Select all keys that start with KEY.")
@click.option("--from-key", is_flag=True, help="Select all keys that are greater than or equal to KEY.")
@click.option(
    "--range",
    "_range",
    is_flag=True,
    help="Skip the warning and the 2 s pause that precede the deletion of a range at a terminal.",
)
@click.option("--prev-kv", is_flag=True, help="Print the deleted key-value pairs.")
@with_settings
def delete(settings: Settings, words: tuple[bytes, ...], **options: Any) -> None:
    """Atomically deletes KEY, or all keys in the range [KEY, RANGE_END), and prints the number of deleted keys."""
    printer = settings.printer()
    printer.refuse("table")
    request = delete_request(words, **options)
    if len(words) == 2 and not options["_range"] and sys.stderr.isatty():  # `del a b` may be meant as two keys
        first, end = map(go_format.quote, words)
        warn(f"deleting all keys from {first} up to {end} in {RANGE_PAUSE_SECONDS} s. --range skips this pause")
        time.sleep(RANGE_PAUSE_SECONDS)
    with settings.connected() as client, progress.task("Deleting"):
        printer.delete(_call(client, Method.DELETE_RANGE, request, pb.DeleteRangeResponse))


# ---- txn

_OPERATIONS: dict[str, tuple[click.Command, Callable[..., Any], str]] = {
    "put": (put, put_request, "request_put"),
    "get": (get, range_request, "request_range"),
    "del": (delete, delete_request, "request_delete_range"),
}


def operation(line: str) -> pb.RequestOp:
    """Parse an operation of a txn: a put, get or del as on the command line.

    Raises:
      Failure: the line is not a valid put, get or del.
    """
    from kvorum.ctl.kv import txn_parser  # imported lazily to keep the start of `get` fast

    words = [os.fsdecode(word) for word in txn_parser.words(line)]
    if not words or words[0] not in _OPERATIONS:
        raise Failure(Exit.INVALID_INPUT, f"invalid txn request: {line.strip()}")
    command, build, field = _OPERATIONS[words[0]]
    try:
        options = LineCommand(command).make_context(words[0], words[1:]).params
    except click.UsageError as error:
        raise Failure(Exit.INVALID_INPUT, f"invalid txn request: {line.strip()} ({error.message})") from None
    keys: tuple[bytes, ...] = options.pop("words")
    if words[0] == "put" and len(keys) < 2 and not options["ignore_value"]:
        raise Failure(Exit.BAD_ARGS, f"invalid txn request: {line.strip()} (put needs a key and a value)")
    return pb.RequestOp(**{field: build(keys, **options)})


def read_txn(lines: Iterator[str], prompt: Callable[[str], None]) -> pb.TxnRequest:
    """Parse a whole transaction.

    Raises:
      Failure: a line is malformed, or the input ends too early.
    """
    from kvorum.ctl.kv import txn_parser

    prompt("compares:")
    compares = [txn_parser.compare(line) for line in txn_parser.part(lines, "comparisons")]
    prompt("success requests (get, put, del):")
    success = [operation(line) for line in txn_parser.part(lines, "success requests")]
    prompt("failure requests (get, put, del):")
    failure = [operation(line) for line in txn_parser.part(lines, "failure requests")]
    return txn.txn_request(compares, success, failure)


def _stdin_lines() -> Iterator[str]:
    for line in sys.stdin.buffer:
        yield line.decode("utf-8", "surrogateescape")


@click.command("txn", cls=Command, short_help="Processes all the requests in one transaction")
@click.option("--interactive", "-i", is_flag=True, help="Print a prompt before each of the three parts of the input.")
@with_settings
def txn_command(settings: Settings, interactive: bool) -> None:
    """Reads a transaction from standard input and executes it atomically. The success requests run if all comparisons
    hold, otherwise the failure requests.

    \b
    The input has three parts, each terminated by an empty line:
      comparisons        mod("key") > "0", value("key") = "v", create(...), version(...), lease(...)
      success requests   put KEY VALUE, get KEY, del KEY, with their flags
      failure requests   same syntax as the success requests
    """
    printer = settings.printer()
    printer.refuse("table")

    def prompt(line: str) -> None:
        if interactive:
            print(line, flush=True)

    request = read_txn(_stdin_lines(), prompt)
    with settings.connected() as client, progress.task("Running the transaction"):
        idempotent = txn.reads_only(request)
        printer.txn(_call(client, Method.TXN, request, pb.TxnResponse, idempotent=idempotent))


# ---- compaction


@click.command("compaction", cls=Command, short_help="Compacts the event history")
@click.argument("words", nargs=-1, type=Bytes(), metavar="REVISION")
@click.option("--physical", is_flag=True, help="Wait until the disk space has been freed.")
@with_settings
def compaction(settings: Settings, words: tuple[bytes, ...], physical: bool) -> None:
    """Discards the history before REVISION. Reads and watches at older revisions fail afterwards."""
    settings.ignore_format()
    if len(words) != 1:
        raise Failure(Exit.BAD_ARGS, "compaction command needs 1 argument")
    try:
        revision = go_format.integer(words[0].decode(), 10)
        request = api.compact(revision, physical)
    except ValueError:
        raise Failure(Exit.ERROR, f"{words[0].decode(errors='replace')!r} is not a revision") from None
    with settings.connected() as client:
        if physical:
            long_calls.call(settings, client, request, "Compacting")
        else:
            with progress.clock("Compacting"):
                client.call(request)
    print(f"compacted revision {revision}")


def _call(client: Client, method: Method, request: Any, response: Any, *, idempotent: bool = False) -> Any:
    call: Request[Any] = Request(method, request.SerializeToString(), response.FromString, idempotent, None)
    return client.call(call)
