"""Where the CAs and the cluster's CURVE key come from.

They are made for a new cluster and when the operator asks for a rotation, and never otherwise. Those of an existing
cluster are copied from its members.

They are kept in the *secrets directory* (`site.keyring`) on the machine that runs the playbook, and each rotation adds
a numbered *generation*. `site.holders` are the machines that count as present members, so a new cluster has none. A
`Domain` is the certificates that depend on one CA, the peers' or the clients'. It is `supplied` if the inventory brings
the operator's own CA. Its `active` generations are those that are not retired, and its `bundles` are the members' files
of trusted CAs.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from dataclasses import replace

from cluster.certificates import issuing
from cluster.config import curve
from cluster.deploy.codec import as_text
from cluster.deploy.curve_keys import CurveKeys, held, public_key
from cluster.deploy.inventory import CLIENTS_CA, PEER_CA
from cluster.deploy.keyring import CURVE, Record, stem
from cluster.deploy.site import Site
from cluster.deploy.steps import Keep, Refusal
from cluster.deploy.trust import Domain, anchor, is_due, joined, parsed


def random_text() -> str:
    return secrets.token_hex(16)


def establish(site: Site) -> Iterator[Keep]:
    """The steps that give the secrets directory what it lacks: first its ID, and then the CAs and the CURVE key.

    Those are generated for a new cluster, and copied from the members of an existing one. Raises Refusal if the
    directory's keys are damaged, or are not the members'.
    """
    keyring = site.keyring
    domains = [Domain(site, ca) for ca in (PEER_CA, CLIENTS_CA)]
    keys = CurveKeys(site)
    _check(site, domains, keys)
    if not keyring.record.id:
        cluster = next((machine.facts.data.cluster for machine in site.holders if machine.facts.data), "")
        says = f"take over cluster {cluster}" if cluster else "begin a new cluster"
        files = {".gitignore": "*\n"} | keyring.recorded(Record(random_text(), cluster))
        yield Keep("", f"{says}, with its secrets in {keyring.directory}", files)
        return
    for domain in (domain for domain in domains if domain.machines and not domain.supplied and not domain.active):
        if not site.holders:
            yield _new_ca(site, domain.ca)
        elif domain.bundles:
            name = f"{stem(domain.ca, _following(site, domain.ca))}.pem"
            yield Keep("", f"copy {name} from the members", {name: joined(parsed("".join(domain.bundles)))})
    if keys.machines and not keys.active:
        if not site.holders:
            yield _new_curve_key(site)
            return
        # Each distinct key becomes a generation. The next keys of a rotation in progress get the higher numbers.
        present = [held(holder)[0] for holder in keys.holders]
        upcoming = [text for holder in keys.holders for text in held(holder)[1:]]
        by_public_key = {public_key(text): text for text in (*present, *upcoming)}
        if not by_public_key:
            raise Refusal(f"no member has the cluster's CURVE key: copy it to {keyring.path('cluster.key_secret')}")
        first = _following(site, CURVE)
        files = {f"{stem(CURVE, number)}.key_secret": text for number, text in enumerate(by_public_key.values(), first)}
        yield Keep("", "copy the cluster's CURVE key from the members", files)


def _check(site: Site, domains: list[Domain], keys: CurveKeys) -> None:
    """Raise Refusal if a CA or a CURVE key in the secrets directory is damaged, or is not the members'."""
    keyring = site.keyring
    advice = "It belongs to another cluster, or is an outdated copy: restore the right one"
    for domain in (domain for domain in domains if not domain.supplied):
        known = [*domain.active, *domain.retired]
        for authority in known:
            if not parsed(authority.chain):
                raise Refusal(f"{authority.name}.pem is damaged: restore it from your copy")
        # The members may rightly have dropped a retired CA. Without an active one, `establish` copies theirs.
        if domain.active and domain.bundles and not any(anchor(ca.chain, "".join(domain.bundles)) for ca in known):
            raise Refusal(f"the members do not trust {domain.active[-1].name}.pem. {advice}")
        if domain.active and domain.active[-1].key and is_due(site, domain.active[-1].chain):
            site.note(f"{domain.active[-1].name}.pem is in the last third of its life: replace it with ROTATE=ca")
    names = [f"{stem(CURVE, number)}.key_secret" for number in keyring.generations(CURVE)]
    for name in names:
        if not public_key(keyring.get(name)):
            raise Refusal(f"{keyring.path(name)} is damaged: restore it from your copy")
    on_members = {public_key(text) for machine in keys.holders for text in held(machine)}
    if names and on_members and not on_members & {public_key(keyring.get(name)) for name in names}:
        raise Refusal(f"the members have another CURVE key than {keyring.path(names[-1])}. {advice}")


def requested(site: Site) -> Iterator[Keep]:
    """The steps for the options ROTATE and RETIRE: add a new generation of the CAs or of the CURVE key to the secrets
    directory, or mark the older generations as retired. Raises Refusal.

    The options take effect only once in a run, and a rotation in progress is not begun again.
    """
    if site.run.is_granted:
        return
    inventory = site.inventory
    keyring = site.keyring
    peers = Domain(site, PEER_CA)
    clients = Domain(site, CLIENTS_CA)
    keys = CurveKeys(site)
    if inventory.rotate and site.unreachable:  # it may not have finished the last rotation
        raise Refusal(f"a rotation cannot begin while {site.unreachable[0].alias} is unreachable")
    newest = {secret: max(keyring.generations(secret), default=0) for secret in (CLIENTS_CA, CURVE)}
    if "ca" in inventory.rotate and (site.holders or site.expects_restored_data):
        managed = [domain for domain in (peers, clients) if domain.active and not domain.supplied]
        if not managed:
            raise Refusal(
                "ROTATE=ca: the playbook manages no CA of this cluster; see docs/install/deploy.md for your own"
            )
        for machine in site.machines:
            for setting in ("cert-file", "trusted-ca-file"):
                if machine.path(setting) and machine.path(setting) == machine.path(f"peer-{setting}"):
                    raise Refusal(
                        f"ROTATE=ca: on {machine.alias}, give {setting} and peer-{setting} separate files first"
                    )
        # While the clients' CA is being rotated, neither CA gets a new generation.
        if clients not in managed or not clients.is_rotating:
            for domain in (domain for domain in managed if not domain.is_rotating):
                newest[domain.ca] = _following(site, domain.ca)
                yield _new_ca(site, domain.ca)
    if "curve" in inventory.rotate and site.holders:
        if not keys.active:
            raise Refusal("ROTATE=curve: this cluster does not use CURVE")
        if not keys.is_rotating:
            newest[CURVE] += 1
            yield _new_curve_key(site)
    # The option RETIRE retires all but the newest generation, even if this run has just made it. A new CA for peers
    # needs no such record, because it retires the old one at once.
    retired = {secret: newest[secret] - 1 for secret in (CLIENTS_CA, CURVE) if newest[secret] > 1}
    if inventory.retire and retired != keyring.record.retired:
        record = replace(keyring.record, retired=retired)
        yield Keep("", "retire the former CA and CURVE key of the clients", keyring.recorded(record))


def _following(site: Site, secret: str) -> int:
    """The number for the next generation of `secret`, which is a CA or the CURVE key."""
    return max((*site.keyring.generations(secret), site.keyring.record.retired.get(secret, 0))) + 1


def _new_ca(site: Site, ca: str) -> Keep:
    """The step that writes a new generation of the CA into the secrets directory. It writes the key first, because a
    generation counts as present as soon as its certificate exists."""
    name = stem(ca, _following(site, ca))
    pair = issuing.make_ca(f"kvorum {name} {site.keyring.record.id[:8]}", site.now)
    return Keep("", f"make the CA {name}", {f"{name}.key": as_text(pair.key), f"{name}.pem": as_text(pair.certificate)})


def _new_curve_key(site: Site) -> Keep:
    name = f"{stem(CURVE, _following(site, CURVE))}.key_secret"
    return Keep("", f"make the CURVE key {name}", {name: curve.generate()[1]})
