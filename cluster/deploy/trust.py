"""The members' TLS files: the first certificates, their renewal, and the rotation of a CA.

A *bundle* is a member's file of trusted CAs, and a *chain* is a certificate followed by its intermediate CAs, both as
PEM. The playbook's own CAs are in its secrets directory, where each rotation adds a *generation*. A generation is
*active* until it is *retired*. *Supplied* files are the operator's own, which the inventory names. The *holders* are
the machines that count as present members; any other machine has yet to join.

Three rules keep every member and client trusted, whichever steps of a round of the playbook are done:

1. Each member's bundle gets every CA that is wanted.
2. A certificate is issued by a CA only when all members trust that CA.
3. A CA leaves the bundles only when it is retired, all members' files are known, and no certificate of it is in use.

A new CA for peers retires the old one at once. Clients hold copies of their files, so they first get a new certificate
and both CAs, while the members keep serving with certificates of the old CA until the operator retires it. A renewal
keeps the key, so it replaces a single file. Pure, but for the randomness of new keys.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, lru_cache

from cluster.certificates import issuing, reading
from cluster.certificates.reading import Certificate, CertificateError
from cluster.deploy import settings
from cluster.deploy.codec import as_bytes, as_text
from cluster.deploy.inventory import CLIENTS_CA, PEER_CA
from cluster.deploy.keyring import stem
from cluster.deploy.site import Machine, Site
from cluster.deploy.steps import File, Refusal, private

_BUNDLES = {PEER_CA: "peer-trusted-ca-file", CLIENTS_CA: "trusted-ca-file"}
_PREFIXES = {PEER_CA: ("peer-", "peer-client-"), CLIENTS_CA: ("",)}
"""For each CA, the prefixes of the settings cert-file and key-file that name its certificates."""


@lru_cache(maxsize=1024)
def parsed(pem: str) -> tuple[Certificate, ...]:
    """The certificates in a file. A missing or damaged file has none."""
    try:
        return tuple(reading.certificates(as_bytes(pem)))
    except CertificateError:
        return ()


def joined(certificates: Iterable[Certificate]) -> str:
    return "".join(dict.fromkeys(as_text(certificate.pem) for certificate in certificates))


@lru_cache(maxsize=4096)
def anchor(chain: str, bundle: str) -> Certificate | None:
    """The CA in `bundle` that makes `chain` trusted."""
    last = reading.path(parsed(chain), parsed(bundle))[-1] if parsed(chain) else None
    return last if last in parsed(bundle) else None


@lru_cache(maxsize=1024)
def is_pair(chain: str, key: str) -> bool:
    try:
        return reading.key_matches(as_bytes(chain), as_bytes(key))
    except CertificateError:
        return False


@dataclass(frozen=True)
class Authority:
    """A generation of a CA in the secrets directory. `name` is the path of its files, without the extension."""

    name: str
    pem: str
    key: str

    @property
    def chain(self) -> str:
        """The CA's certificate that belongs to its key, followed by the CAs that have signed it, as PEM. If the key is
        missing, all certificates of the file. Raises Refusal."""
        try:
            return _signers(self.pem, self.key) if self.key else self.pem
        except CertificateError as error:
            raise Refusal(f"{self.name}.pem and .key: {error}") from error

    @property
    def anchors(self) -> str:
        certificates = parsed(self.chain)
        return joined(certificates[:1] if self.key else certificates)

    def has_signed(self, chain: str) -> bool:
        return anchor(chain, self.anchors) is not None

    def issue(self, site: Site, name: str, hosts: Iterable[str], old: str, key: str) -> tuple[str, str]:
        """Issue a certificate with the common name `name` for `hosts`, and return it with its key. Raises Refusal.

        `old` and `key` are the certificate and the key that it replaces. The key is kept if it belongs to `old`. If
        `name` is "", the new certificate has the subject and the hosts of `old`.
        """
        ca = issuing.Pair(as_bytes(self.pem), as_bytes(self.key))
        days = site.inventory.certificate_days
        kept = as_bytes(key) if is_pair(old, key) else None
        try:
            if name:
                pair = issuing.issue(ca, name, hosts, now=site.now, days=days, key=kept)
            else:
                pair = issuing.renew(ca, as_bytes(old), now=site.now, days=days, key=kept)
        except CertificateError as error:
            raise Refusal(f"{self.name}.pem cannot sign: {error}. ROTATE=ca makes a new CA") from error
        return as_text(pair.certificate), as_text(pair.key)

    def can_extend(self, chain: str) -> bool:
        """Whether the CA outlasts the certificate, so that a renewal would end later."""
        return min(certificate.ends for certificate in parsed(self.chain)) > parsed(chain)[0].ends


@lru_cache(maxsize=64)
def _signers(pem: str, key: str) -> str:
    return joined(issuing.signers(issuing.Pair(as_bytes(pem), as_bytes(key))))


def authorities(site: Site, ca: str) -> dict[int, Authority]:
    keyring = site.keyring
    names = {number: stem(ca, number) for number in keyring.generations(ca)}
    return {
        number: Authority(keyring.path(name), keyring.get(f"{name}.pem"), keyring.get(f"{name}.key"))
        for number, name in names.items()
    }


_renewal_due = lru_cache(maxsize=1024)(reading.renewal_due)


def is_due(site: Site, chain: str) -> bool:
    """Whether the first certificate of `chain` is due for renewal."""
    first = parsed(chain)[0]
    # A new certificate's start lies in the past. For one that lasts only days, that alone must not make it due.
    is_old = site.now - first.starts > issuing.BACKDATED_SECONDS * 1.5 or first.ends - site.now < issuing.DAY / 2
    return is_old and _renewal_due(first.pem, site.now)


@dataclass(frozen=True)
class _Installed:
    """What a machine has in a certificate file and its key file. Either may be empty or damaged."""

    chain: str
    key: str
    where: str
    """The certificate's path and machine, for messages."""
    host: str
    """The advertised host, which the certificate must name."""


class Domain:
    """The certificates that depend on one CA: those of the peers, or those of the client port and its clients."""

    def __init__(self, site: Site, ca: str) -> None:
        self.site = site
        self.ca = ca
        self.setting = _BUNDLES[ca]
        self.machines = [machine for machine in site.machines if machine.path(f"{_PREFIXES[ca][0]}cert-file")]
        self.holders = [machine for machine in site.holders if machine in self.machines]
        self.supplied = next((host.supplied[ca].ca for host in site.inventory.hosts if ca in host.supplied), "")
        generations = authorities(site, ca)
        active = site.keyring.active(ca)
        if ca == PEER_CA:  # a new CA for peers retires the old one at once
            active = active[-1:]
        self.active = [generations[number] for number in active]
        self.retired = [authority for number, authority in generations.items() if number not in active]
        self.bundles = [machine.file(self.setting) for machine in self.holders if parsed(machine.file(self.setting))]
        self.served = [
            machine.file(f"{prefix}cert-file") for machine in self.holders for prefix in self._prefixes(machine)
        ]
        clients = sorted(site.keyring.clients) if ca == CLIENTS_CA and not self.supplied else []
        self.in_use = self.served + [site.keyring.get(f"clients/{name}/client.pem") for name in clients]

    def _prefixes(self, machine: Machine) -> list[str]:
        return [prefix for prefix in _PREFIXES[self.ca] if machine.path(f"{prefix}cert-file")]

    @cached_property
    def _sees_all(self) -> bool:
        """Whether the files of all members are known.

        If the members' certificates have expired, the cluster cannot report its members. It is then enough that all
        hosts of the inventory are reachable.
        """
        site = self.site
        has_expired = any(certificate.ends < site.now for chain in self.served for certificate in parsed(chain)[:1])
        # `site.view` is None if no member has reported the cluster's state.
        return site.is_complete or (site.view is None and not site.unreachable and has_expired)

    def is_accepted(self, chain: str) -> bool:
        """Whether all members trust the certificate `chain` (rule 2 in the module's header).

        The bundle of an unreachable member is unknown. That member is assumed to trust the CAs that have signed the
        certificates in use, and the playbook's CA if there has only ever been one.
        """
        anchors = [anchor(chain, bundle) for bundle in self.bundles]
        if not all(anchors):
            return False
        is_only = len(self.active) == 1 and not self.retired and not self.supplied
        used = {anchor(other, bundle) for other in self.in_use for bundle in self.bundles[:1]}
        return self._sees_all or is_only or not anchors or anchors[0] in used

    @property
    def is_rotating(self) -> bool:
        old = {cert for authority in self.retired for cert in parsed(authority.pem)} - set(parsed(self.wanted))
        return len(self.active) > 1 or any(old & set(parsed(bundle)) for bundle in self.bundles)

    @property
    def wanted(self) -> str:
        return self.supplied or "".join(authority.anchors for authority in self.active)

    def files(self, machine: Machine) -> Iterator[File]:
        """The TLS files that the machine should have. A file that is not listed stays as it is."""
        if machine not in self.machines:
            return
        if path := machine.path(self.setting):
            current = machine.file(self.setting)
            bundle = self._bundle(current if machine in self.holders and parsed(current) else "".join(self.bundles))
            if set(parsed(bundle)) != set(parsed(current)):
                yield File(path, bundle)
        for prefix in self._prefixes(machine):
            if pair := self._certificate(machine, prefix):
                chain = machine.path(f"{prefix}cert-file")
                key = machine.path(f"{prefix}key-file")
                if chain == key:
                    yield private(key, pair[0] + pair[1])
                else:
                    yield from (private(key, pair[1]), File(chain, pair[0]))

    def _bundle(self, current: str) -> str:
        """The bundle `current` with every wanted CA added, and without the retired CAs once no certificate in use
        depends on them (rules 1 and 3 in the module's header)."""
        wanted = parsed(self.wanted)
        # With the operator's own bundle, every CA that is not in it is a candidate for removal.
        removable = parsed(current if self.supplied else "".join(authority.pem for authority in self.retired))
        # With the operator's own bundle for clients, no certificate in use delays the removal of a CA.
        chains_to_keep_trusted = self.in_use if self.ca == PEER_CA or not self.supplied else []
        may_remove = self._sees_all and not any(
            anchor(chain, joined(removable)) and not anchor(chain, self.wanted) for chain in chains_to_keep_trusted
        )
        kept = joined(
            certificate
            for certificate in parsed(current)
            if certificate in wanted or certificate not in removable or not may_remove
        )
        if self.supplied:
            return joined((*parsed(kept), *wanted))
        return kept + "".join(authority.anchors for authority in self.active if not anchor(authority.chain, kept))

    def is_ready(self, machine: Machine) -> bool:
        """Whether the members accept the certificates of a host that joins."""
        chains = [machine.file(f"{prefix}cert-file") for prefix in self._prefixes(machine)]
        return all(parsed(chain) and (self.ca == CLIENTS_CA or self.is_accepted(chain)) for chain in chains)

    def _certificate(self, machine: Machine, prefix: str) -> tuple[str, str] | None:
        """The certificate and the key to install for the setting `prefix` + "cert-file", or None if the files stay as
        they are. Raises Refusal.

        The operator's own certificate takes precedence. Otherwise a certificate is issued if the present one is missing
        or damaged, does not suit a joining host, is from a retired CA, lacks a name, or expires soon.
        """
        installed = _Installed(
            chain=machine.file(f"{prefix}cert-file"),
            key=machine.file(f"{prefix}key-file"),
            where=f"{machine.path(f'{prefix}cert-file')} on {machine.alias}",
            host=settings.host_of(machine.peer_urls[0] if self.ca == PEER_CA else machine.client_url),
        )
        if self.ca in machine.host.supplied:
            return self._supplied_certificate(machine, installed)

        accepted = self._accepted_authority()
        serving = self._signer_of(self.served)
        # Normally keep to the CA that has signed the certificates in use (`serving`). Once a CA is retired, prefer the
        # active one that all members trust (`accepted`).
        issuer = (accepted or serving) if self.retired else (serving or accepted)
        if not is_pair(installed.chain, installed.key):
            return self._new_certificate(machine, installed, issuer)
        if machine not in self.holders:
            if issuer is None or self._can_join_with(installed, issuer):
                return None
            return self._new_certificate(machine, installed, issuer)
        if self.retired and accepted and not accepted.has_signed(installed.chain):
            return accepted.issue(self.site, "", (), installed.chain, installed.key)
        return self._renewed_certificate(machine, installed)

    def _accepted_authority(self) -> Authority | None:
        """The oldest active CA, if it can sign and all members trust it."""
        if not self.active:
            return None
        oldest = self.active[0]
        return oldest if oldest.key and self.is_accepted(oldest.chain) else None

    def _signer_of(self, chains: list[str]) -> Authority | None:
        """A CA in the secrets directory, for peers or for clients, that has signed one of `chains` and whose private
        key is there too; None if there is none."""
        for ca in _BUNDLES:
            for authority in reversed(authorities(self.site, ca).values()):
                if authority.key and any(authority.has_signed(chain) for chain in chains):
                    return authority
        return None

    def _supplied_certificate(self, machine: Machine, installed: _Installed) -> tuple[str, str] | None:
        """The operator's own certificate and key for the machine. For a peer certificate, None until all members trust
        its CA. Raises Refusal if it is not valid now, or does not name the advertised host."""
        site = self.site
        where = installed.where
        host = installed.host
        own = machine.host.supplied[self.ca]
        leaf = parsed(own.certificate)[0]
        if not leaf.starts <= site.now < leaf.ends or not reading.covers(leaf.pem, host):
            raise Refusal(f"your certificate for {where} has expired, is not valid yet, or does not name {host}")
        if is_due(site, own.certificate):
            site.note(f"your certificate for {where} expires in {_days(site, own.certificate)} days: renew it")
        if self.ca == CLIENTS_CA or self.is_accepted(own.certificate):
            return own.certificate, own.key
        return None

    def _can_join_with(self, installed: _Installed, issuer: Authority) -> bool:
        """Whether a host that is not a member yet keeps the certificate that it has."""
        chain = installed.chain
        is_valid = reading.covers(as_bytes(chain), installed.host) and not is_due(self.site, chain)
        return issuer.has_signed(chain) and (is_valid or not issuer.can_extend(chain))

    def _new_certificate(
        self, machine: Machine, installed: _Installed, issuer: Authority | None
    ) -> tuple[str, str] | None:
        if issuer is None:
            if self.active and self.active[0].key:
                return None  # rule 2: the members have yet to trust the CA
            raise Refusal(f"{installed.where} is needed, but {self.advice}")
        hosts = self._hosts(machine, installed.host)
        return issuer.issue(self.site, self._common_name(machine), hosts, installed.chain, installed.key)

    def _renewed_certificate(self, machine: Machine, installed: _Installed) -> tuple[str, str] | None:
        """A new certificate from the same CA, with its key, if the installed one lacks a name or expires soon;
        otherwise None. If the CA's key is missing, the operator gets a note instead."""
        site = self.site
        chain = installed.chain
        key = installed.key
        leaf = parsed(chain)[0]
        signer = self._signer_of([chain])
        missing = [name for name in machine.host.certificate_names if name not in leaf.hosts]
        if not missing and not is_due(site, chain):
            return None
        if signer is None:
            fault = f"lacks {missing[0]}" if missing else f"expires in {_days(site, chain)} days"
            site.note(f"{installed.where} {fault}, but {self.advice}")
            return None
        if missing:
            name = leaf.common_name or self._common_name(machine)
            return signer.issue(site, name, (*leaf.hosts, *missing), chain, key)
        if signer.can_extend(chain):
            return signer.issue(site, "", (), chain, key)
        return None

    @property
    def advice(self) -> str:
        name = self.active[0].name if self.active else self.site.keyring.path(self.ca)
        return (
            f"the CA's key is missing. Copy it to {name}.key, beside {name}.pem; name your own certificates in the "
            "inventory; or make a new CA with ROTATE=ca and RETIRE=yes"
        )

    def _common_name(self, machine: Machine) -> str:
        """The common name for a member's certificate. It is "member NAME", because with client-cert-auth the bare name
        would authenticate as the user of that name. If peer-cert-allowed-cn is set, a peer certificate gets the first
        name of that list instead."""
        allowed = settings.listed(machine.settings, "peer-cert-allowed-cn") if self.ca == PEER_CA else ()
        return allowed[0] if allowed else f"member {machine.name}"[: issuing.NAME_BYTES_MAX]

    def _hosts(self, machine: Machine, advertised: str) -> list[str]:
        """The names and addresses for a member's certificate. They include all of the host's addresses, because peers
        check the address that a connection comes from."""
        host = machine.host
        addresses = machine.facts.system.addresses
        names = []
        for name in (advertised, *addresses, host.alias, host.target, *host.certificate_names):
            with contextlib.suppress(CertificateError):  # an alias need not be a host name
                names.append(reading.normal_host(name))
        if self.ca == CLIENTS_CA:
            names += ["localhost", "127.0.0.1"]
        return names


def _days(site: Site, chain: str) -> int:
    return max(0, int((parsed(chain)[0].ends - site.now) // issuing.DAY))
