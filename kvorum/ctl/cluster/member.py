"""Membership commands: list, add, remove, update, promote, replace, and can-stop."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Collection, Iterable
from contextlib import redirect_stdout

import click

from kvorum import errors
from kvorum import etcd_pb2 as pb
from kvorum._shared.cli import progress
from kvorum._shared.overview import quorum
from kvorum._shared.overview.addresses import is_etcd
from kvorum.core.hello import KeyRefused
from kvorum.ctl.base import go_format
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.options import Command, Group, Settings, with_settings
from kvorum.ctl.base.printer import Printer
from kvorum.ctl.cluster import statefulset
from kvorum.ctl.cluster.member_names import as_id, member_id
from kvorum.ctl.cluster.one_survey import take_survey
from kvorum.ctl.cluster.targets import addresses_of, member_client
from kvorum.results import Member
from kvorum.sync.client import Client

urls_flag = click.option(
    "--peer-urls",
    default="",
    metavar="URL",
    help="The peer URL at which the other members reach the new or updated member.",
)
REMOVAL_SECONDS = 20.0

_URL = re.compile(r"(https?|tcp)://[^/?#@ ]+:[0-9]+/?")


def _member_word(words: tuple[str, ...]) -> str:
    """The command's only argument, which names a member. Otherwise raises Failure with etcdctl's text."""
    if len(words) != 1:
        raise Failure(Exit.BAD_ARGS, "member ID is not provided")
    return words[0]


def _urls(text: str) -> list[str]:
    urls = [url.strip() for url in text.split(",") if url.strip()]
    if not urls:
        raise Failure(Exit.BAD_ARGS, "member peer urls not provided")
    for url in urls:
        if not _URL.fullmatch(url):
            raise Failure(Exit.ERROR, f"a peer URL has the form http://HOST:PORT or https://HOST:PORT: {url}")
    return urls


def _printer(settings: Settings) -> Printer:
    """The printer for the response to a membership change."""
    printer = settings.printer()
    printer.refuse("fields", "table")
    return printer


@click.group("member", cls=Group, short_help="Lists, adds, removes and replaces members")
def member() -> None:
    """Shows and changes the members of the cluster. A MEMBER is a name, or an ID in hexadecimal as `member list`
    prints it."""


@member.command("list", cls=Command, short_help="Lists all members in the cluster")
@click.option(
    "--consistency",
    default="l",
    metavar="l|s",
    help="l: linearizable read. s: serializable read, which can be stale.  [default: l]",
)
@with_settings
def member_list(settings: Settings, consistency: str) -> None:
    """Prints the members: ID, status, name, peer addresses, client addresses, is learner."""
    if consistency not in ("l", "s"):
        raise Failure(Exit.BAD_FEATURE, f'unknown consistency flag "{consistency}"')
    printer = settings.printer()
    with settings.connected() as client:
        printer.members(client.member_list(linearizable=consistency == "l"))


@member.command("add", cls=Command, short_help="Adds a member into the cluster")
@click.argument("words", nargs=-1, metavar="NAME")
@urls_flag
@click.option("--learner", is_flag=True, help="Add the member as a learner, which does not vote until it is promoted.")
@with_settings
def add(settings: Settings, words: tuple[str, ...], peer_urls: str, learner: bool) -> None:
    """Adds the member NAME to the cluster, and prints the environment variables to start it with."""
    if len(words) != 1:
        raise Failure(Exit.BAD_ARGS, "too many arguments" if words else "member name not provided")
    printer = _printer(settings)
    urls = _urls(peer_urls)
    with settings.connected() as client:
        prefix = "ETCD" if is_etcd(client.hello()) else "KVORUM"
        answer = client.add_member_response(urls, learner)
        printer.changed_members(
            answer, f"Member {answer.member.ID:16x} added to cluster {answer.header.cluster_id:16x}"
        )
        if printer.format == "simple":
            for line in _settings_for(words[0], answer.member.ID, answer.members, prefix):
                print(line)


def _settings_for(name: str, id: int, members: Collection[pb.Member], prefix: str = "KVORUM") -> list[str]:
    """The environment variables for a new member, as lines that can be pasted into a shell.

    Names in the initial cluster must be unique. A member is therefore listed under its ID if it has not started yet, or
    if it has the same name as the new member, which may be its replacement.
    """
    names = {one.ID: one.name if one.name not in ("", name) else f"{one.ID:x}" for one in members} | {id: name}
    named = [(names[one.ID], url, one.ID) for one in members for url in one.peerURLs]
    own = ",".join(url for _, url, member in named if member == id)
    cluster = ",".join(f"{member}={url}" for member, url, _ in named)
    return [
        "",
        f'{prefix}_NAME="{name}"',
        f'{prefix}_INITIAL_CLUSTER="{cluster}"',
        f'{prefix}_INITIAL_ADVERTISE_PEER_URLS="{own}"',
        f'{prefix}_INITIAL_CLUSTER_STATE="existing"',
    ]


@member.command("remove", cls=Command, short_help="Removes a member from the cluster")
@click.argument("words", nargs=-1, metavar="MEMBER")
@with_settings
def remove(settings: Settings, words: tuple[str, ...]) -> None:
    """Removes MEMBER from the cluster. The removed member shuts itself down."""
    word = _member_word(words)
    printer = _printer(settings)
    with settings.connected() as client:
        id = member_id(client, word)
        answer = client.remove_member(id)
        printer.changed_members(answer, f"Member {id:16x} removed from cluster {answer.header.cluster_id:16x}")


@member.command("update", cls=Command, short_help="Updates a member in the cluster")
@click.argument("words", nargs=-1, metavar="MEMBER")
@urls_flag
@with_settings
def update(settings: Settings, words: tuple[str, ...], peer_urls: str) -> None:
    """Changes the peer URL of MEMBER to --peer-urls."""
    word = _member_word(words)
    printer = _printer(settings)
    urls = _urls(peer_urls)
    with settings.connected() as client:
        id = member_id(client, word)
        answer = client.update_member(id, urls)
        printer.changed_members(answer, f"Member {id:16x} updated in cluster {answer.header.cluster_id:16x}")


@member.command("promote", cls=Command, short_help="Promotes a non-voting member in the cluster")
@click.argument("words", nargs=-1, metavar="MEMBER")
@with_settings
def promote(settings: Settings, words: tuple[str, ...]) -> None:
    """Promotes the learner MEMBER to a voting member. Fails if it has not caught up with the leader."""
    word = _member_word(words)
    printer = _printer(settings)
    with settings.connected() as client:
        id = member_id(client, word)
        answer = client.promote_member(id)
        printer.changed_members(answer, f"Member {id:16x} promoted in cluster {answer.header.cluster_id:16x}")


@member.command("can-stop", cls=Command, short_help="Checks whether a member can stop without costing the quorum")
@click.argument("words", nargs=-1, metavar="MEMBER")
@with_settings
def can_stop(settings: Settings, words: tuple[str, ...]) -> None:
    """Checks whether a member can stop now: the other healthy voters must be able to elect a leader among themselves.

    Exits with 0 if the member can stop, with 10 if the quorum needs it, and with 11 if it is the only voter. Any other
    code means that the answer is unknown.
    """
    if len(words) != 1:
        raise Failure(Exit.BAD_ARGS, "too many arguments" if words else "member name or ID not provided")
    settings.printer().refuse("fields", "protobuf", "table")
    survey = take_survey(settings)
    (word,) = words
    found = [one for one in survey.members if one.id == as_id(word)]
    found = found or [one for one in survey.members if one.name == word]
    if len(found) != 1:
        known = ", ".join(f"{one.name} ({one.id:x})" for one in survey.members)
        raise Failure(Exit.ERROR, f"{word!r} names {len(found)} of the members {known}")
    answer, text = quorum.can_stop(survey, found[0].id)
    print(go_format.dumps({"answer": answer.name.lower(), "text": text}) if settings.write_out == "json" else text)
    raise click.exceptions.Exit(answer)


member.add_command(statefulset.can_scale)


@member.command("replace", cls=Command, short_help="Replaces a member with a new one")
@click.argument("words", nargs=-1, metavar="MEMBER")
@urls_flag
@click.option("--name", required=True, help="The name of the new member.")
@with_settings
def replace(settings: Settings, words: tuple[str, ...], peer_urls: str, name: str) -> None:
    """Adds a learner at --peer-urls, waits until it has started and caught up, promotes it, and removes
    MEMBER.

    The command is safe to interrupt: run it again to resume. With an output format other than simple, progress goes to
    standard error, and the new member list is printed at the end.
    """
    word = _member_word(words)
    urls = _urls(peer_urls)
    printer = settings.printer()
    simple = printer.format == "simple"
    with settings.connected() as client, redirect_stdout(sys.stdout if simple else sys.stderr):
        # An interrupted run can have added the new member already. Each step is skipped if it is done.
        new = _find(client.members, urls)
        old = member_id(client, word, unless=new.id if new else None)
        if new is None:
            if old not in {one.id for one in client.members}:
                raise Failure(Exit.ERROR, errors.MemberNotFound.text)
            new = client.add_member(urls, True)
            print(f"Member {new.id:16x} added as a learner")
        elif new.id == old or new.name not in ("", name):
            # Without this check, the member would be removed and nothing would take its place.
            raise Failure(Exit.ERROR, f"{urls[0]} belongs to member {new.id:x}, named {new.name!r}")
        if not new.name:  # it has not started yet
            print("Start it with these settings:")
            print(*_settings_for(name, new.id, client.member_list().members), "", sep="\n", flush=True)
        if new.is_learner:
            _await_caught_up(settings, client, new.id)
            print(f"Member {new.id:16x} promoted")
        _remove(client, old)
        print(f"Member {old:16x} removed")
        if not simple:
            printer.members(client.member_list())


def _find(members: Iterable[Member], urls: list[str]) -> Member | None:
    return next((one for one in members if set(urls) & set(one.peer_urls)), None)


def _remove(client: Client, id: int) -> None:
    """Remove a member, unless it is already removed.

    Retries for REMOVAL_SECONDS, because the cluster can refuse until the member's replacement counts as started.
    """
    deadline = time.monotonic() + REMOVAL_SECONDS
    while id in {one.id for one in client.members}:
        try:
            client.remove_member(id)
        except errors.NotEnoughStarted, errors.Unavailable, errors.Ambiguous, KeyRefused:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def _await_caught_up(settings: Settings, client: Client, id: int) -> None:
    """Promote a learner as soon as the leader accepts the promotion, and show its progress until then."""
    print(f"Member {id:16x} is catching up", flush=True)
    with progress.bar("Entries") as show:
        while True:
            applied, newest = _progress(settings, client, id)
            show(applied, newest)
            try:
                client.promote_member(id)
            except errors.LearnerNotReady, errors.NotEnoughStarted, errors.Unavailable, errors.Ambiguous, KeyRefused:
                time.sleep(0.5)
            except errors.MemberNotLearner:  # an earlier attempt has succeeded
                return
            else:
                show(1, 1)
                return


def _progress(settings: Settings, client: Client, id: int) -> tuple[int, int]:
    """The member's applied index (0 while it is unreachable) and the cluster's latest Raft index."""
    newest = client.status_response().raftIndex
    try:
        with member_client(settings, id, addresses_of(settings, client, id), 2.0) as own:
            return own.status_response(timeout=2.0).raftAppliedIndex, newest
    except errors.KvorumError:
        return 0, newest
