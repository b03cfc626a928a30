"""One round of the playbook: reads the inventory's files and the secrets directory, plans, and keeps new secrets.

The playbook passes a `Request` and gets a `Response` (ops/ansible/plugins/action/converge.py). Both contain secrets.
A secret is durable in the secrets directory before any step that depends on it is returned.

Names in capitals such as PACKAGE, AT, ROTATE and RETIRE are options of `make deploy`, which inventory.py lists.

A *run* of the playbook repeats rounds: observe the hosts, plan, and execute the planned steps. *Facts* are what was
observed on a host. The *controller* is the machine that runs Ansible, and the *keyring* is the content of its secrets
directory. A *recovery* is a restore of a backup, a *move* from etcd, or one member continuing alone (recovery.py).
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import time
from dataclasses import dataclass, field, replace
from typing import Any

from cluster.deploy import (
    clients,
    commands,
    etcd_move,
    etcd_source,
    monitoring,
    monitoring_files,
    packages,
    planner,
    previous_package,
    secrets_directory,
    settings,
    situations,
    sources,
    summary,
    upgrades,
    watching,
)
from cluster.deploy.facts import PREPARED, Facts
from cluster.deploy.inventory import (
    PINNED,
    PREVIOUS,
    Backup,
    Given,
    Inventory,
    Package,
    bucket,
    validate,
)
from cluster.deploy.keyring import BACKUP_KEY, Keyring, Source
from cluster.deploy.run import SKIPPED, Findings, Run
from cluster.deploy.steps import Keep, Refusal, Step, StopEtcd, Unconfirmed

MOMENT_SECONDS = 12 * 3600
"""How long after an interrupted restore the same command still restores the same point of the archive. A relative time
in AT would otherwise mean a later point at each attempt."""


@dataclass(frozen=True, kw_only=True)
class Progress(Findings):
    """The state that each round passes to the next. The action plugin keeps it as JSON, and `_run` makes a `Run` of it.

    Attributes:
      granted: the run's one-time checks are over, and the options that rotate keys (ROTATE, RETIRE) have been acted on.
      is_unattended: there was no terminal at which to ask the operator for confirmation.
      answer: what the operator has typed when asked for confirmation, or None.
      may_fall_back: etcd is stopped for a move, and kvorum has not served. A failure then starts etcd again.
      failure: the error because of which the run is starting etcd again.
    """

    granted: bool = False
    answer: str | None = None
    is_unattended: bool = False
    may_fall_back: bool = False
    failure: str = ""


@dataclass(frozen=True)
class Request:
    """What the playbook passes to a round. The first request of a run has no facts.

    Attributes:
      package, progress: the values that the previous round's Response had.
      fetched: by host, the controller's copy of a backup or of etcd's database.
      scratch: a path for a file that lasts as long as the run.
      failure: the error of a step of the last round, while the run may fall back to etcd.
      verified: the checks at the end of the run have passed.
    """

    given: Given
    facts: dict[str, Facts] = field(default_factory=dict)
    check: bool = False
    package: Package | None = None
    progress: Progress = field(default_factory=Progress)
    fetched: dict[str, str] = field(default_factory=dict)
    scratch: str = ""
    failure: str = ""
    verified: bool = False


@dataclass
class Response:
    """What a round returns to the playbook.

    Attributes:
      hosts: by alias, the parameters for each host's observations and steps.
      verifying: the steps only check the result.
      question: a question for the operator. The playbook repeats the request with the answer.
      done: what the round has changed on the controller, or with --check the whole plan.
      problems: why the run has failed, if it has.
    """

    progress: Progress
    hosts: dict[str, dict[str, Any]] = field(default_factory=dict)
    package: Package | None = None
    secrets: str = ""
    verifying: bool = False
    question: str = ""
    done: list[str] = field(default_factory=list)
    steps: list[dict[str, Any]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    summary: list[str] = field(default_factory=list)


def respond(request: Request) -> Response:
    """Plan one round. The first request of a run has no facts, and only learns what to observe on each host. A refusal
    or an OSError is returned in `problems`."""
    response = Response(request.progress)
    try:
        inventory = _inventory(request, response)
        response.package = inventory.package
        response.secrets = inventory.secrets
        if request.facts:
            _plan_or_fall_back(request, inventory, response)
        response.hosts = _contexts(inventory, response.progress)
    except situations.Lost as lost:
        response.problems = lost.text(_newest_in_buckets(lost.site.inventory, response)).split("\n")
    except (Refusal, OSError) as error:
        response.problems = _text_of(error).split("\n")
    return response


def _text_of(error: Exception) -> str:
    return f"{error.filename}: {error.strerror}" if isinstance(error, OSError) and error.filename else str(error)


def _keyring(inventory: Inventory) -> Keyring:
    return Keyring(inventory.secrets, secrets_directory.load(inventory.secrets))


# ---- what is asked for


def _inventory(request: Request, response: Response) -> Inventory:
    """The validated variables, completed from the controller's files. Raises Refusal and OSError."""
    # The package is only named here. It is read below, because finding it may need the secrets directory.
    written = validate(request.given, secrets_directory.read, lambda path: Package(path, "", "", ""))
    secrets = secrets_directory.locate(request.given.source, written.secrets, response.notes.append)
    keyring = Keyring(secrets, secrets_directory.load(secrets))
    _check_name(written.confirm or request.progress.answer, keyring)
    named = written.package.path
    history = previous_package.load(keyring.files)
    return replace(
        written,
        secrets=secrets,
        package=request.package or _package(named, history),
        goes_back=named == PREVIOUS or named.endswith(PINNED + history.previous),
        is_pinned=PINNED in named,
        restore=_with_access(written.restore) if written.restore else None,
    )


def _check_name(typed: str | None, keyring: Keyring) -> None:
    if typed is not None and typed.strip() != keyring.name:
        raise Refusal(f"{typed!r} is not the name of this cluster, {keyring.name}. Nothing was changed")


def _package(named: str, history: previous_package.History) -> Package:
    """Find and describe the package that the option PACKAGE names: `previous`, a path, or a path with the checksum
    that the file must have. Raises Refusal and OSError."""
    if named == PREVIOUS:
        return packages.inspect(history.require())
    path, is_pinned, checksum = named.rpartition(PINNED)
    if not is_pinned:
        return packages.inspect(named)
    with contextlib.suppress(OSError, Refusal):  # it may have another path on this machine
        package = packages.inspect(path)
        if package.checksum == checksum:
            return package
    if elsewhere := history.find(checksum, path):
        return packages.inspect(elsewhere)
    raise Refusal(
        f"{path} is missing, or is not the package with the SHA-256 {checksum}. Copy that package to this machine, "
        f"and name it with PACKAGE={commands.package('FILE', checksum)}"
    )


def _with_access(backup: Backup) -> Backup:
    """The backup with the controller's AWS settings, if it is a bucket for which the inventory has none."""
    if backup.is_bucket and not backup.environment:
        return replace(backup, environment=sources.own_settings())
    return backup


# ---- what the run has learned


def _run(inventory: Inventory, progress: Progress) -> Run:
    is_confirmed = bool(inventory.confirm) or progress.answer is not None  # `_inventory` has refused a wrong name
    run = Run(source=progress.source, is_confirmed=is_confirmed, chosen=progress.chosen)
    return planner.granted(run) if progress.granted else run


def _source(request: Request, inventory: Inventory, response: Response) -> Source | None:
    """Describe the backup that this run's recovery uses, if there is one. A backup is read only once in a run.

    With the option SURVIVOR, the result is the newest state in the backup buckets, which is only compared with that
    member's.
    """
    known = request.progress.source
    if inventory.from_etcd:
        return _source_of_etcd(request, inventory)
    if known or request.progress.chosen:  # an earlier round has read the backup, or has decided on the recovery
        return known
    if inventory.survivor:
        return _newest_in_buckets(inventory, response)
    if (backup := inventory.restore) is None:
        return None
    if backup.host and backup.host not in request.fetched:
        raise Refusal(f"cannot restore {backup}: {request.facts[backup.host].unreachable}")
    keyring = _keyring(inventory)
    path = request.fetched.get(backup.host) or os.path.expanduser(backup.location)
    earlier = _earlier_source(request, inventory, keyring)
    key = keyring.path(BACKUP_KEY)
    return sources.inspect(backup, path, key, earlier, response.notes.append, request.given.began or None)


def _newest_in_buckets(inventory: Inventory, response: Response) -> Source | None:
    buckets = (_with_access(bucket(location, inventory.hosts)) for location in inventory.buckets)
    ends = [source for backup in buckets if (source := sources.newest_in(backup, response.notes.append))]
    return max(ends, key=lambda source: source.highest, default=None)


def _earlier_source(request: Request, inventory: Inventory, keyring: Keyring) -> Source | None:
    """The backup as an earlier run of the same command has recorded it, if this run must restore the same point of the
    archive; otherwise None.

    That is so in two cases:

    - The earlier run was interrupted recently, while the hosts restored the point that the option AT names.
    - The earlier run has begun to replace the data, and no second restore is wanted.
    """
    recorded = keyring.recovery
    prepared = keyring.prepared
    has_moment = inventory.restore is not None and bool(inventory.restore.moment)
    is_complete = all(
        request.facts[host.alias].files.get(PREPARED, "").startswith(prepared.id) for host in inventory.hosts
    )
    was_interrupted = not is_complete and time.time() - prepared.time < MOMENT_SECONDS
    if prepared.request == inventory.recovery and has_moment and was_interrupted:
        return prepared.source
    has_data = any(facts.data for facts in request.facts.values())
    is_wanted_again = recorded.done and (inventory.again or not has_data)
    if recorded.is_asked_for_by(inventory.recovery) and not is_wanted_again:
        return recorded.source
    return None


def _source_of_etcd(request: Request, inventory: Inventory) -> Source | None:
    """The data for a move from etcd: a snapshot for a trial restore while etcd runs, and its final state once all its
    members have stopped."""
    known = request.progress.source
    if not _takes_from_etcd(inventory) or (known and known.is_final):
        return known
    if etcd_move.has_stopped(request.facts):
        return etcd_source.final({alias: request.fetched[alias] for alias in etcd_move.members(request.facts)}, known)
    return known or etcd_source.trial(inventory.from_etcd, request.scratch)


def _takes_from_etcd(inventory: Inventory) -> bool:
    return bool(inventory.from_etcd) and not inventory.undo and not _keyring(inventory).record.cluster


# ---- the plan


def _plan_or_fall_back(request: Request, inventory: Inventory, response: Response) -> None:
    """Plan the round into `response`, or put a question for the operator there. If a move from etcd has failed before
    kvorum has served, plan the steps that start etcd again instead."""
    if not response.progress.failure:
        response.progress = replace(response.progress, may_fall_back=_may_fall_back(request, inventory))
        try:
            _plan_forward(request, inventory, response)
            return
        except Unconfirmed as unconfirmed:
            response.question = _question(request, inventory, unconfirmed)
            return
        except (Refusal, OSError) as error:
            if not response.progress.may_fall_back:
                raise
            failure = _text_of(error)
            response.progress = replace(response.progress, failure=failure, may_fall_back=False)
            response.notes.append(f"the move has failed, so etcd is started again: {failure}")
    _fall_back(request, inventory, response)


def _question(request: Request, inventory: Inventory, unconfirmed: Unconfirmed) -> str:
    """The text that asks the operator to confirm. Raises Refusal if there has been no terminal at which to ask it."""
    name = _keyring(inventory).name
    if request.progress.is_unattended:
        raise Refusal(
            f"{unconfirmed}\nNothing was changed, because there is no terminal at which to ask. To go on, repeat the "
            f"command with CONFIRM={name}"
        )
    return f"{unconfirmed}\nTo go on, type the name of the cluster of {request.given.source} ({name}):"


def _plan_forward(request: Request, inventory: Inventory, response: Response) -> None:
    """Read the recovery's source, if any, and plan the steps towards the inventory.
    Raises Unconfirmed, Refusal and OSError."""
    if request.failure:
        raise Refusal(request.failure)
    source = _source(request, inventory, response)
    response.progress = replace(response.progress, source=source)
    _plan(request, inventory, _run(inventory, response.progress), response)


def _fall_back(request: Request, inventory: Inventory, response: Response) -> None:
    """Plan the next steps that start etcd again after a failed move. When none is left, raises Refusal with the move's
    original error."""
    run = replace(_run(inventory, request.progress), source=None, falls_back=True, is_checked=True)
    _plan(request, inventory, run, response)
    if not response.steps:
        aliases = _unreachable(request, inventory)
        lost = [f"{alias} is unreachable: run with UNDO=yes when it is back" for alias in aliases]
        raise Refusal("\n".join([response.progress.failure, *response.summary, *lost]))


def _unreachable(request: Request, inventory: Inventory) -> list[str]:
    aliases = (*(host.alias for host in inventory.hosts), *inventory.etcd_hosts)
    return [alias for alias in aliases if request.facts[alias].unreachable]


def _may_fall_back(request: Request, inventory: Inventory) -> bool:
    """Whether a failure of the move may start etcd again. That is so only while kvorum is not known to have served,
    because etcd would lack its writes."""
    facts = request.facts.values()
    # A host's facts have a `view` if a kvorum member there has reported the cluster's state.
    if request.check or not _takes_from_etcd(inventory) or any(observed.view for observed in facts):
        return False
    keyring = _keyring(inventory)
    # This secrets directory records no move, so a run with another one may have stopped etcd.
    if not (keyring.prepared.id or keyring.recovery.id):
        return False
    # Once recovery.json records the switch to kvorum's data, kvorum may be serving on a host that cannot be observed.
    if keyring.recovery.id and _unreachable(request, inventory):
        return False
    if any(observed.data for observed in facts):  # kvorum may have served between two runs
        return request.progress.may_fall_back
    # There is something to start again only if the playbook has begun to stop an etcd.
    return any(observed.etcd and observed.etcd.is_retired for observed in facts)


def _plan(request: Request, inventory: Inventory, run: Run, response: Response) -> None:
    """Plan the round into `response`, or with --check the whole run. Before hosts get a new package, packages.json
    records the one that they have, so that the option PACKAGE=previous can go back to it."""
    if request.check:
        _show_plan(request, inventory, run, response)
        return
    shipped = monitoring_files.shipped()
    history = previous_package.load(_keyring(inventory).files)
    new_history = history if inventory.goes_back else history.after(inventory.package, request.facts)
    if response.progress.former_package is None:
        former_package = "" if inventory.goes_back else _former_package(new_history)
        response.progress = replace(response.progress, former_package=former_package)
    run = replace(run, former_package=response.progress.former_package)
    plan = _plan_for_hosts(request, inventory, run, shipped, response)
    if new_history != history and plan.steps and not inventory.prepare:
        secrets_directory.keep(inventory.secrets, new_history.files())
    _hand_over(request, inventory, plan, response)


def _plan_for_hosts(
    request: Request, inventory: Inventory, run: Run, shipped: watching.Shipped, response: Response
) -> planner.Plan:
    """Plan repeatedly, and carry out each plan that only writes to the secrets directory. Returns the first plan that
    has steps for hosts, or no steps. The progress and the notes go into `response`."""
    while True:
        secrets = secrets_directory.load(inventory.secrets)
        plan = planner.plan(inventory, run, request.facts, secrets, time.time(), shipped)
        run = plan.following
        # The options ROTATE and RETIRE stay pending for the next round until the planner has acted on them.
        is_waiting = bool(inventory.rotate or inventory.retire) and not run.is_granted
        granted = run.is_checked and not is_waiting
        response.progress = replace(response.progress, granted=granted, chosen=run.chosen)
        response.notes += [note for note in plan.notes if note not in response.notes]
        if not planner.is_local(plan.steps):
            return plan
        if len(response.done) > planner.ROUNDS_MAX:
            raise Refusal(f"the plan does not end; its last step is: {response.done[-1]}")
        for step in plan.steps:
            assert isinstance(step, Keep)
            secrets_directory.keep(inventory.secrets, step.files)
            response.done.append(_described(step))


def _hand_over(request: Request, inventory: Inventory, plan: planner.Plan, response: Response) -> None:
    """Put the plan's steps and problems into the response. If the plan has no steps, the response gets the final
    checks, or the run's summary once those have passed."""
    steps = plan.steps
    if not steps and not request.verified:
        steps = plan.checks
    response.steps = [{"kind": type(step).__name__, **dataclasses.asdict(step)} for step in steps]
    response.verifying = not plan.steps
    response.problems = list(plan.problems)
    if any(isinstance(step, StopEtcd) for step in steps):
        response.progress = replace(response.progress, may_fall_back=True)
    if plan.problems:  # the run fails without a summary, but its recovery may still have to be undone
        response.notes += summary.of_recovery(inventory, plan.following, request.facts)
    if not steps:
        response.summary = list(summary.lines(inventory, plan.following, request.facts, _keyring(inventory)))


def _former_package(history: previous_package.History) -> str:
    if not history.previous:
        return ""
    return commands.package(history.find(history.previous) or upgrades.UNKNOWN_PACKAGE, history.previous)


def _show_plan(request: Request, inventory: Inventory, run: Run, response: Response) -> None:
    secrets = secrets_directory.load(inventory.secrets)
    for plan in planner.rehearse(inventory, run, request.facts, secrets, time.time(), monitoring_files.shipped()):
        response.notes += [note for note in plan.notes if note not in response.notes]
        response.done += map(_described, plan.steps)
        response.problems = list(plan.problems)
        if not plan.steps and plan.following.chosen == SKIPPED:
            response.notes.append(" ".join(summary.skipped(inventory)))


def _described(step: Step) -> str:
    return f"{step.host or 'here'}: {step.says}"


def _contexts(inventory: Inventory, progress: Progress) -> dict[str, dict[str, Any]]:
    """By alias, the parameters for the code that runs on each host: what it must observe, and what its steps need. A
    host that only runs etcd is included only during a move from etcd."""
    keyring = _keyring(inventory)
    common: dict[str, Any] = {"wait_seconds": inventory.wait_seconds, "checksum": inventory.package.checksum}
    common["programs"] = [*inventory.package.programs, monitoring.INSTALLER]
    contexts: dict[str, dict[str, Any]] = {alias: {**common, "reads": watching.READS} for alias in inventory.monitoring}
    is_checking = bool(inventory.recovery) and not progress.chosen  # a recovery's first checks need more facts
    for host in inventory.hosts:
        contexts.setdefault(host.alias, dict(common)).update(
            is_member=True,
            names=host.names,
            data_dir=settings.path(host.settings, "data-dir"),
            password=keyring.password("root"),
            users=["root", *inventory.users],
            probes_peers=bool(inventory.remove) or is_checking,
            probes=clients.endpoints(keyring) if is_checking and inventory.restore else [],
            counts_keys=is_checking,
            recovery=keyring.recovery.id if inventory.recovery else "",
            formats=inventory.package.formats,
        )
    if inventory.restore and inventory.restore.host:
        contexts[inventory.restore.host]["backup"] = inventory.restore.location
    if inventory.from_etcd:
        etcd = {"etcd_unit": inventory.from_unit, "fetches_etcd": _takes_from_etcd(inventory) and not progress.failure}
        for alias in (*(host.alias for host in inventory.hosts), *inventory.etcd_hosts):
            contexts.setdefault(alias, dict(common)).update(etcd)
    return contexts
