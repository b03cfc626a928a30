"""Members that each lack one condition of cluster/raft/offers.py. The model, offers.pml, knows the same names."""

from cluster.raft.core import Raft
from cluster.raft.message import MessageType
from cluster.raft.offers import Offers


class OffersBeforeItsSync(Raft):
    def _send_offers(self, index):
        super()._send_offers(self.log.last_index)


class OffersToLearners(Raft):
    def _may_commit_alone(self, follower):
        return self.voters.enough_others == 1


class OffersAmongMoreVoters(Raft):
    def _may_commit_alone(self, follower):
        return follower in self.voters


class OffersDuringAChange(Raft):
    def _may_offer(self, leading):
        return True


class TakesBeforeItsSync(Raft):
    def _take_offer(self):
        self.learn_commit(min(self._offer, self.log.last_index), self.term)


class TakesAnyTerm(Raft):
    def _take_offer(self):
        self._commit_to(min(self._offer, self.log.stable_index))


class AcceptsAnOldOffer(Raft):
    def _on_lower_term(self, m):
        super()._on_lower_term(m)
        if m.type is MessageType.OFFER:
            self._on_offer(m)


class KeepsAnOfferInANewTerm(Raft):
    def _reset(self, term):
        offer = self._offer
        super()._reset(term)
        self._offer = offer


class ReportsItsCommitIndex(Raft):
    def _reported(self):
        return self.log.durably_committed


class ReportsBeforeItsSync(Raft):
    def _reported(self):
        return self.log.last_index if self.log.last_term == self.term else 0


class ReportsAnyTerm(Raft):
    def _reported(self):
        return self.log.stable_index


def _without_offers(raft, function, argument):
    offers = raft._leading.offers
    highest = offers.highest
    offers.highest = 0
    function(argument)
    offers.highest = highest


class RoundsIgnoreOffers(Raft):
    def _open_round(self, leading):
        _without_offers(self, super()._open_round, leading)


class FollowerReadsIgnoreOffers(Raft):
    def _on_read_index(self, m):
        _without_offers(self, super()._on_read_index, m)


class _OneReport(Offers):
    def reported_round(self, committed, newest):
        return max(self._reported.values(), default=0)


class NeedsOnlyOneReport(Raft):
    def _become_leader(self):
        super()._become_leader()
        self._leading.offers = _OneReport()


class TakesOldReports(Raft):
    def _on_report(self, m):
        self._leading.offers.on_report(m.sender, 1 << 60)
        super()._on_report(m)


class TakesAnyResponseForAReport(Raft):
    def _on_heartbeat_reply(self, m):
        m.force = False
        self._leading.offers.on_report(m.sender, m.context)
        super()._on_heartbeat_reply(m)


ALL = [value for value in list(globals().values()) if isinstance(value, type) and Raft in value.__bases__]
