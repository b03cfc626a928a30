"""The `migrate` command: copies etcd into kvorum, or back, while the source is in use. See docs/install/from-etcd.md.

kvorum.ctl.migration.copier explains how it works and why it can be interrupted at any time.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from time import monotonic

import click

from kvorum import errors
from kvorum._shared.cli import progress
from kvorum._shared.plural import count_of
from kvorum.core.client_urls import Tls
from kvorum.core.hello import KeyRefused
from kvorum.ctl.base import plans
from kvorum.ctl.base.errors import Exit, Failure
from kvorum.ctl.base.flag_syntax import ListOption
from kvorum.ctl.base.options import Command, Settings, warn_if_given, with_settings
from kvorum.ctl.base.parameter_types import Bytes, Duration, Endpoints
from kvorum.ctl.migration import overwrite_plan
from kvorum.ctl.migration.copier import Copier, Stop
from kvorum.ctl.migration.etcd import Etcd
from kvorum.ctl.migration.finish import NAMED_MAX, Report, finish
from kvorum.ctl.migration.leases import Leases
from kvorum.ctl.migration.prefixes import count_keys, named
from kvorum.ctl.migration.scope import choose_ranges, refuse_omissions
from kvorum.ctl.migration.stores import Kvorum, Store

STEP_SECONDS = 0.5
RETRY_SECONDS = 1.0
CONFIRM_SECONDS = 10.0
"""How long to retry the last renewal of the copied leases, which confirms that none has expired at the target."""


@click.command("migrate", cls=Command, short_help="Copies a running etcd into this cluster, or back")
@click.option(
    "--from",
    "source",
    cls=ListOption,
    type=Endpoints(),
    metavar="URL,...",
    help="Client URLs of the etcd cluster to copy from.",
)
@click.option(
    "--to",
    "target",
    cls=ListOption,
    type=Endpoints(),
    metavar="URL,...",
    help="Client URLs of the etcd cluster to copy to.",
)
@click.option("--prefix", default="", type=Bytes(), help="Copy only the keys with this prefix.")
@click.option(
    "--finish",
    "finishing",
    is_flag=True,
    help="Verify that source and target are equal and exit, instead of following changes.",
)
@click.option(
    "--hold",
    default="1m",
    type=Duration(),
    help="With --finish, keep the copied leases alive for this long while clients move.  [default: 1m]",
)
@click.option(
    "--quiet-period",
    default="3s",
    type=Duration(),
    help="With --finish, wait until no key of the source has changed for this long.  [default: 3s]",
)
@click.option(
    "--overwrite",
    is_flag=True,
    help="Replace or delete the keys that already exist in the target. Shows a plan and asks before any is lost.",
)
@plans.yes_option
@click.option(
    "--without-auth",
    is_flag=True,
    help="Confirm that etcd's users and roles are not copied. Required with --from and --user.",
)
@click.option(
    "--user",
    default="",
    metavar="NAME[:PASSWORD]",
    help="Log in to etcd as this user. For kvorum, give the global --user before `migrate`.",
)
@click.option("--cacert", type=click.Path(), help="Verify etcd's certificate with this CA bundle.")
@click.option("--cert", type=click.Path(), help="Authenticate to etcd with this TLS client certificate.")
@click.option("--key", type=click.Path(), help="The private key file for --cert.")
@click.option("--insecure-skip-tls-verify", "unverified", is_flag=True, help="Do not verify etcd's certificate.")
@with_settings
def migrate(
    settings: Settings,
    source: list[str] | None,
    target: list[str] | None,
    prefix: bytes,
    finishing: bool,
    hold: float,
    quiet_period: float,
    overwrite: bool,
    yes: bool,
    without_auth: bool,
    user: str,
    cacert: str | None,
    cert: str | None,
    key: str | None,
    unverified: bool,
) -> None:
    """Copies all keys and leases from a running etcd into this cluster (--from) or in the other direction (--to), and
    then follows the source's changes until interrupted. The command is safe to interrupt: run it again to resume.

    With --finish, it exits as soon as both sides have the same keys and leases. Stop all writers first: the command
    lists the keys that still change, and fails if puts continue for 30 seconds. It also fails if the source has no key
    to copy, if a lease expires at the target during --hold, or if the target cannot confirm the leases at the end.

    The progress is stored in the target, in a key under kvorum/migration/. If the source has such keys, --overwrite
    copies only the prefixes whose migration from the target was finished.
    """
    if bool(source) == bool(target):
        raise Failure(Exit.BAD_ARGS, "migrate needs either --from or --to")
    if user and source and not without_auth:
        raise Failure(
            Exit.BAD_ARGS,
            "users and roles are not copied: `kvorumctl user import` does that. Add --without-auth to copy the rest",
        )
    settings.printer().refuse("fields", "json", "protobuf", "table")
    urls = source or target or []
    if not finishing:
        warn_if_given("hold", "quiet_period", reason="without --finish")
    if all("://" in url and not url.lower().startswith("https://") for url in urls):
        warn_if_given("cacert", "cert", "key", "unverified", reason="without an https:// URL")
    if not overwrite:
        warn_if_given("yes", reason="without --overwrite")
    if not user:
        warn_if_given("without_auth", reason="without --user")
    try:
        # The global --password is etcd's only if there is no global --user to which it belongs.
        login = _user(user, "" if settings.user else settings.password)
        tls = Tls(cacert or "", cert or "", key or "", verify=not unverified)
        etcd = Etcd(urls, tls, login, settings.dial_timeout)
    except ValueError as error:
        raise Failure(Exit.BAD_ARGS, str(error)) from None
    with closing(etcd), settings.connected() as client:
        own = Kvorum(client, ",".join(settings.endpoints))
        begin, end = (etcd, own) if source else (own, etcd)
        try:
            copiers = _prepare(
                begin, end, prefix, overwrite=overwrite, yes=yes, finishing=finishing, from_etcd=bool(source)
            )
            with progress.status("Migrating") as display:
                reports = _run(copiers, overwrite, finishing, quiet_period, display)
        except Stop as stop:
            raise Failure(Exit.ERROR, str(stop)) from None
        leases = [copier.leases for copier, report in zip(copiers, reports, strict=True) if report.leases]
        with progress.status("Holding the leases") as display:
            with _until_ctrl_c():
                for report in reports:
                    found = f"{count_of(report.keys, 'key')}, {count_of(report.leases, 'lease')}, hash {report.hash}"
                    display.print(f"Equal at revision {report.revision}: {found}")
                if leases:
                    _hold(leases, hold, display)
            if leases:
                _release(leases, display)


@contextmanager
def _until_ctrl_c() -> Iterator[None]:
    """Let Ctrl-C end the block without an error. SIGTERM and SIGHUP, which raise a subclass, still end the command."""
    try:
        yield
    except KeyboardInterrupt as interrupt:
        if type(interrupt) is not KeyboardInterrupt:
            raise


def _user(text: str, password: str) -> tuple[str, str] | None:
    """The name and password for etcd, from migrate's own --user NAME[:PASSWORD]. None if there is no name.

    If `text` has no password, `password` is used. If that is empty too, the user is prompted.
    """
    name, colon, own = text.partition(":")
    if not name:
        return None
    return name, own if colon else password or click.prompt("Password", hide_input=True, err=True)


def _prepare(
    source: Store,
    target: Store,
    prefix: bytes,
    *,
    overwrite: bool,
    yes: bool,
    finishing: bool,
    from_etcd: bool,
) -> list[Copier]:
    """Create a copier for each range to copy. Raises Stop or Failure if the copy must not begin. Writes nothing."""
    try:
        ranges = choose_ranges(source, target, prefix, overwrite=overwrite)
        copiers = [Copier(source, target, keys.prefix, secrets.token_hex(8), monotonic) for keys in ranges]
        for copier in copiers:
            copier.check(overwrite)
        if from_etcd:  # all applications move after such a copy, so it must not lack the keys of any
            refuse_omissions(source, prefix, ranges)
        selected = " and ".join(named(keys.prefix) for keys in ranges)
        if finishing and not any(count_keys(source, keys.prefix) for keys in ranges):
            raise Stop(f"nothing was changed: {source.name} has no key in {selected}. Check the URL and the prefix")
        print(f"Copying {source.name} to {target.name}: {selected}", flush=True)
        if overwrite:
            overwrite_plan.approve(source, target, ranges, yes=yes)
    except (errors.Unavailable, errors.Ambiguous, KeyRefused) as error:
        raise Failure(Exit.BAD_CONNECTION, error.text) from None
    return copiers


def _run(
    copiers: list[Copier], overwrite: bool, finishing: bool, quiet: float, display: progress.Status
) -> list[Report]:
    """Run the copiers. With `finishing`, finish one after the other, and return their reports. Otherwise follow changes
    for ever.

    `quiet` is --quiet-period in seconds. After an outage, the copy resumes from the positions stored in the target.
    """
    reports: list[Report] = []
    copied = False

    def show_and_renew(text: str) -> None:
        """Show the status of finish(), which calls this often, and keep the leases of finished ranges alive."""
        display.show(text)
        for finished in copiers[: len(reports)]:
            finished.leases.renew()

    while unfinished := copiers[len(reports) :]:
        try:
            for copier in unfinished:
                copier.begin(overwrite)
            while not finishing:
                copying = [copier for copier in copiers if copier.position.next is not None]
                for copier in copiers:
                    copier.step(0 if copying else STEP_SECONDS / len(copiers))
                if not copied and all(copier.position.next is None for copier in copiers):
                    copied = True
                    display.print("All keys are copied. Following changes")
                display.show((copying or copiers)[0].progress())
            for copier in unfinished:
                reports.append(finish(copier, show_and_renew, quiet, display.print))
                copier.close()
        except (errors.Unavailable, errors.Ambiguous, KeyRefused) as error:
            display.show(f"Interrupted: {error.text}")
            time.sleep(RETRY_SECONDS)
        finally:
            for copier in unfinished:
                copier.close()
    return reports


def _hold(leases: list[Leases], seconds: float, display: progress.Status) -> None:
    """Renew the copied leases at the target for `seconds`, which gives their clients time to move there.

    If a lease expires anyway, that is reported, and the others are still renewed.
    """
    end = monotonic() + seconds
    reported = 0
    if seconds > 0:
        display.print(f"Move the clients now. Their leases are kept alive for {seconds:.0f} s, or until Ctrl-C")
    while (left := end - monotonic()) > 0:
        display.show(f"{left:.0f} s left")
        try:
            for group in leases:
                group.renew()
        except (errors.Unavailable, errors.Ambiguous, KeyRefused) as error:
            display.print(error.text)
        if len(_expired(leases)) > reported:
            reported = len(_expired(leases))
            display.print(f"The target has deleted the keys of {count_of(reported, 'expired lease')}")
        time.sleep(min(left, STEP_SECONDS))


def _expired(leases: list[Leases]) -> list[int]:
    return sorted({id for group in leases for id in group.expired})


def _release(leases: list[Leases], display: progress.Status) -> None:
    """Renew all leases for the last time.

    Raises:
      Failure: a lease has expired at the target, or the target does not confirm that none has.
    """
    deadline = monotonic() + CONFIRM_SECONDS
    while True:
        try:
            for group in leases:
                group.renew(everything=True)
            break
        except (errors.Unavailable, errors.Ambiguous, KeyRefused) as error:
            if monotonic() >= deadline:
                text = f"the target has not confirmed its leases, so their keys may be lost: {error.text}"
                raise Failure(Exit.ERROR, text) from None
            time.sleep(RETRY_SECONDS)
    if revoked := {id for group in leases for id in group.revoked}:
        display.print(f"Clients of the target have revoked {count_of(len(revoked), 'lease')}")
    if ids := _expired(leases):
        listed = ", ".join(f"{id:x}" for id in ids[:NAMED_MAX]) + (", ..." if ids[NAMED_MAX:] else "")
        subject, its = ("1 lease was", "its") if len(ids) == 1 else (f"{len(ids):,} leases were", "their")
        raise Failure(
            Exit.ERROR,
            f"{subject} not renewed in time, and the target has deleted {its} keys: {listed}. If no "
            "client has moved yet, delete this migration's key under kvorum/migration/ in the target, and run the "
            "command again with --overwrite",
        )
    display.print("The leases are not kept alive any more")
