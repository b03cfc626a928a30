"""--auto-join: an empty member has itself added to its cluster, in place of a silent member at its own peer URL.

    applicant ── Application ──────────▶ every member   consents if it has the setting, and does not hear the old member
              ◀── Response, with the membership ───────
    a majority of the voters consents, and the leader is among them
              ── approved Application ─▶ the leader     removes the old member; in the next round it adds a learner
    the membership lists the applicant ─▶ it restarts under the new ID (cluster/datadir/provisional.py)
    its store has caught up ── ChangeRequest ─▶ the leader promotes it

An *empty* member has never voted or stored an entry. It first runs under the ID that --initial-cluster gives it, and
founds a cluster only if all listed members are empty (cluster/replica/identity/decision.py). It becomes an applicant
once it knows that it cannot be admitted under that ID.

Each step is an ordinary change of one member, which a quorum commits, and the new member has an ID that was never used.
So Raft's own argument covers everything, also an old disk that returns: that is a removed member. The consent protects
only against needless replacements.

The members keep no state about an application, and the membership shows how far it has got. So after a crash of anyone,
the next round continues. An applicant that loses its disk again leaves a silent learner, which its successor replaces.
"""
