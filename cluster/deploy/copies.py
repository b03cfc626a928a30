"""Checks that the secrets directory is the cluster's, and that no other copy of it is newer. Pure.

Whenever the directory's keys, users or records change, it appends a line with their fingerprint to its file `versions`.
The members get that line before, or with, the first file that depends on it. So a copy that lacks a member's line lacks
a change, or has made another one of its own, and would lock out what it does not know.

The option TAKE_OVER lets a new secrets directory manage a cluster whose directory is lost.

The *secrets directory* (`site.keyring`) has the cluster's CAs, keys and records, on the machine that runs the playbook.
Each rotation adds a *generation* of a CA or key. A host's file MARK has the ID of the directory that manages it.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator

from cluster.deploy import curve_keys
from cluster.deploy.facts import MARK
from cluster.deploy.inventory import CLIENTS_CA, PEER_CA
from cluster.deploy.keyring import CURVE, Keyring, stem
from cluster.deploy.site import Site
from cluster.deploy.steps import File, Keep, Refusal
from cluster.deploy.trust import Domain, anchor

VERSIONS = "versions"


def check(site: Site) -> None:
    """Raise Refusal if the secrets directory is not this cluster's, or is an outdated copy."""
    _check_identity(site)
    _check_age(site)


def record(site: Site) -> Iterator[Keep]:
    """The step that appends a line to the file `versions`, if the directory's fingerprint has changed."""
    lines = _lines(site.keyring)
    fingerprint = _fingerprint(site.keyring)
    if not lines or not lines[-1].endswith(fingerprint):
        text = "".join(f"{line}\n" for line in (*lines, f"{len(lines) + 1} {fingerprint}"))
        says = f"note version {len(lines) + 1} of {site.keyring.directory}; its older copies stop working"
        yield Keep("", says, {VERSIONS: text})


def marks(site: Site) -> tuple[File, File]:
    """The two files that tie a member to this secrets directory: one with the directory's ID, and one with the last
    line of its file `versions`."""
    return File(MARK, site.keyring.record.id + "\n"), File(_version_path(site), _lines(site.keyring)[-1] + "\n")


def _version_path(site: Site) -> str:
    """The path of the file in which a member keeps this secrets directory's version.

    The name contains the directory's ID. So when another directory takes the cluster over (TAKE_OVER), this file stays,
    and an outdated copy of this directory is still refused.
    """
    return f"{MARK}.{site.keyring.record.id[:8]}"


def _lines(keyring: Keyring) -> list[str]:
    return [line.strip() for line in keyring.get(VERSIONS).splitlines() if line.strip()]


def _fingerprint(keyring: Keyring) -> str:
    """A hash of the directory's CAs, CURVE keys, retired generations and last recovery.

    Renewed certificates do not count, because their keys stay. Nor do the CAs' keys, which may be kept elsewhere.
    """
    cas = [keyring.get(f"{stem(ca, n)}.pem").split() for ca in (PEER_CA, CLIENTS_CA) for n in keyring.generations(ca)]
    names = [f"{stem(CURVE, number)}.key_secret" for number in keyring.generations(CURVE)]
    names += [f"clients/{name}/client.key_secret" for name in sorted(keyring.clients)]
    keys = {name: curve_keys.public_key(keyring.get(name)) for name in names}
    parts = cas, keys, keyring.record.retired, keyring.recovery.id
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:16]


def _check_identity(site: Site) -> None:
    """Raise Refusal unless the hosts have the data of one cluster, and the secrets directory is that cluster's."""
    own = site.keyring.record
    directory = site.keyring.directory
    # Only hosts that belong to the cluster or serve are compared. If no member serves, all hosts are.
    compared = [
        machine
        for machine in site.machines
        if not machine.is_lost and (machine.member or machine.serves or site.view is None)
    ]
    clusters = {
        machine.alias: machine.facts.data.cluster
        for machine in compared
        if machine.facts.data and machine.facts.data.cluster
    }
    # Skip this directory's hosts that still have the data from before a restore, which can change the cluster's ID.
    for machine in compared:
        if machine.is_former and own.id and machine.facts.files.get(MARK, "").strip() == own.id:
            clusters.pop(machine.alias, None)
    if len(set(clusters.values())) > 1:
        have = ", ".join(f"{alias} has {cluster}" for alias, cluster in clusters.items())
        raise Refusal(f"the hosts have the data of different clusters ({have}): an inventory describes one")
    # The IDs of the secrets directories that have marked these hosts as theirs.
    directory_ids = {one.facts.files.get(MARK, "").strip() for one in site.machines if one.alias in clusters} - {""}
    if directory_ids and not own.id and not site.inventory.take_over:
        raise Refusal(
            f"this cluster was deployed with a secrets directory, but {directory} is missing or incomplete. Get it "
            "from whoever has it, or set kvorum_secrets to its place. If it is lost for good, run with TAKE_OVER=yes "
            "(docs/install/deploy.md)"
        )
    if own.id and clusters and own.cluster not in clusters.values() and own.id not in directory_ids:
        raise Refusal(f"{directory} belongs to another cluster than {', '.join(clusters)}: set kvorum_secrets")
    if directory_ids and own.id not in directory_ids and not site.inventory.take_over:
        if not _has_the_keys_in_use(site):
            raise Refusal(
                f"another secrets directory than {directory} manages this cluster: get it from whoever has it, or set "
                "kvorum_secrets. If it is lost for good, move this one away, and run with TAKE_OVER=yes"
            )
        site.note(
            f"another secrets directory has taken this cluster over. {directory} has the keys of its CAs, so it "
            "manages the cluster again. Replace the other one by a copy of it"
        )


def _has_the_keys_in_use(site: Site) -> bool:
    """Whether the secrets directory has the private key of a CA in each CA bundle of the members, and every CURVE key
    that they hold. That is false once another directory has rotated those keys."""
    domains = [
        domain for domain in (Domain(site, PEER_CA), Domain(site, CLIENTS_CA)) if domain.bundles and not domain.supplied
    ]
    keys = curve_keys.CurveKeys(site)
    on_members = {curve_keys.public_key(text) for machine in keys.holders for text in curve_keys.held(machine)}
    for domain in domains:
        for bundle in domain.bundles:
            if not any(ca.key and anchor(ca.chain, bundle) for ca in domain.active):
                return False
    return bool(domains) and on_members <= set(map(curve_keys.public_key, keys.active))


def _check_age(site: Site) -> None:
    """Raise Refusal if the members know a version or a user that this copy of the secrets directory lacks."""
    keyring = site.keyring
    if not keyring.record.id:
        return
    lines = _lines(keyring)
    on_members = {machine.facts.files.get(_version_path(site), "").strip() for machine in site.machines} - {""}
    # If the file `versions` is missing, a member's version is still accepted if it has this directory's fingerprint.
    unknown = [line for line in on_members if line not in lines and (lines or not line.endswith(_fingerprint(keyring)))]
    missing = []
    if not on_members:  # release 0.3.0 recorded no versions
        missing = [name for name in site.inventory.users if curve_keys.is_only_on_members(site, name)]
    if unknown or missing:
        lacks = f"the credentials of {missing[0]}" if missing else f"version {max(unknown).split()[0]}"
        raise Refusal(
            f"{keyring.directory} is an outdated copy: it lacks {lacks}, which the members have. Replace it by the "
            "directory of the last run that changed users or keys. If that is lost for good, move this one away, run "
            "with TAKE_OVER=yes, and copy the files *-ca*.key into the new one"
        )
