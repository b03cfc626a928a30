/* A model of commits by followers (cluster/raft/offers.py), for Spin. test_offers_model.py runs it.
 *
 * It has elections, writes that reach the disk entry by entry, crashes that lose the rest, one change of the voters,
 * and one read, at any member and any time. Reads change nothing that another read depends on, so one stands for all.
 *
 * An offer can be lost, or be used at any later time and repeatedly. The other exchanges are single steps: an election,
 * an append, a count of acknowledgements, and each heartbeat with its response. The random walks (walk.py) delay those,
 * and add snapshots and joint changes.
 *
 * Parameters: MEMBERS, TERMS and ENTRIES are limits. BEFORE and AFTER are the voters, one bit for each, and the other
 * members are learners. The name of a class in wrong_offers.py removes one condition.
 */

typedef Member {
    byte term;
    byte disk_term;
    byte log[ENTRIES + 1];  /* by index: the entry's term, plus CHANGE; 0 after the end */
    byte disk[ENTRIES + 1];
    byte last;
    byte stable;            /* the log and the disk agree up to here */
    byte commit;
    bool leads;
    byte offered;           /* as the leader: its highest offer */
    byte recipients;        /* as the leader: who has an offer beyond its commit index */
    byte offer[TERMS + 1]   /* by term: the highest offer that was sent to it. The network keeps it over a crash */
};
Member member[MEMBERS];

/* What any member has ever committed. */
byte chosen[ENTRIES + 1];
byte chosen_last;

mtype = { UNBORN, ARRIVED, ROUND };
mtype stage = UNBORN;
byte reader;
byte read_term;
byte must_see;   /* chosen_last when the read arrived */
byte bound;
byte confirmed;  /* the members that have responded in the round */
byte reported;   /* those that did so with a report */

hidden byte i, j, holders, target;

#define CHANGE 8
#define BIT(m) (1 << (m))
#define HAS(set, m) (((set) >> (m)) & 1)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3))
#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define TERM_AT(m, index) (member[m].log[index] % CHANGE)
#define IS_CURRENT(m, index) (TERM_AT(m, index) == member[m].term)
#define CHANGED_AT(m, index) (member[m].log[index] > CHANGE)  /* the change, and every entry after it */
#define VOTERS_AT(m, index) (CHANGED_AT(m, index) -> AFTER : BEFORE)
#define VOTERS(m) VOTERS_AT(m, member[m].commit)
#define IS_MAJORITY_OF(voters, set) (2 * COUNT((set) & voters) > COUNT(voters))
#define IS_MAJORITY(m, set) IS_MAJORITY_OF(VOTERS(m), set)
#define RANK(m) (TERM_AT(m, member[m].last) * (ENTRIES + 1) + member[m].last)
#define HAS_BEGUN(m) (member[m].leads && IS_CURRENT(m, member[m].commit))
#define FOLLOWS(f, l) (member[l].leads && member[f].term == member[l].term)

/* The conditions */

#ifdef OffersBeforeItsSync
#define OFFERABLE(l) member[l].last
#else
#define OFFERABLE(l) member[l].stable
#endif

#if defined(OffersToLearners)
#define IS_PARTNER(l, f) (COUNT(VOTERS(l)) <= 3)
#elif defined(OffersAmongMoreVoters)
#define IS_PARTNER(l, f) HAS(VOTERS(l), f)
#else
#define IS_PARTNER(l, f) IS_MAJORITY(l, BIT(l) | BIT(f))
#endif

#ifdef OffersDuringAChange
#define IS_SETTLED(l) member[l].leads
#else
#define IS_SETTLED(l) (HAS_BEGUN(l) && CHANGED_AT(l, member[l].last) == CHANGED_AT(l, member[l].commit))
#endif

#ifdef TakesBeforeItsSync
#define TAKEABLE(f) member[f].last
#else
#define TAKEABLE(f) member[f].stable
#endif

#ifdef TakesAnyTerm
#define MAY_TAKE(f, index) true
#else
#define MAY_TAKE(f, index) IS_CURRENT(f, index)
#endif

#if defined(AcceptsAnOldOffer) || defined(KeepsAnOfferInANewTerm)
#define ACCEPTS(f, t) (t <= member[f].term)
#else
#define ACCEPTS(f, t) (t == member[f].term)
#endif

#if defined(ReportsItsCommitIndex)
#define REPORT(f) member[f].commit
#elif defined(ReportsBeforeItsSync)
#define REPORT(f) (IS_CURRENT(f, member[f].last) -> member[f].last : 0)
#elif defined(ReportsAnyTerm)
#define REPORT(f) member[f].stable
#else
#define REPORT(f) (IS_CURRENT(f, member[f].stable) -> member[f].stable : 0)
#endif

#ifdef RoundsIgnoreOffers
#define ROUND_BOUND(l) member[l].commit
#else
#define ROUND_BOUND(l) MAX(member[l].commit, member[l].offered)
#endif

#ifdef FollowerReadsIgnoreOffers
#define FOLLOWER_BOUND(l) member[l].commit
#else
#define FOLLOWER_BOUND(l) MAX(member[l].commit, member[l].offered)
#endif

#if defined(NeedsOnlyOneReport)
#define HAS_REPORTS(l) (member[l].recipients & reported)
#elif defined(TakesAnyResponseForAReport)
#define HAS_REPORTS(l) ((member[l].recipients & ~confirmed) == 0)
#else
#define HAS_REPORTS(l) ((member[l].recipients & ~reported) == 0)
#endif

/* Raft */

inline forget_read() {
    stage = UNBORN;
    reader = 0; read_term = 0; must_see = 0; bound = 0; confirmed = 0; reported = 0
}

inline step_down(m) {
    if
    :: member[m].leads && read_term == member[m].term -> forget_read()
    :: else
    fi;
    member[m].leads = false;
    member[m].offered = 0;
    member[m].recipients = 0
}

inline enter_term(m, new_term) {
    step_down(m);
    member[m].term = new_term
}

/* Checks that all members commit the same entries, and that a majority has them on disk: of the voters that the member
 * knew, or of those that the entries before have made. */
inline commit_target(m) {
    for (i : member[m].commit + 1 .. target) {
        if
        :: i <= chosen_last -> assert(chosen[i] == member[m].log[i])
        :: else ->
            holders = 0;
            for (j : 0 .. MEMBERS - 1) { holders = holders | ((member[j].disk[i] == member[m].log[i]) << j) };
            assert(IS_MAJORITY(m, holders) || IS_MAJORITY_OF(VOTERS_AT(m, i - 1), holders));
            chosen[i] = member[m].log[i];
            chosen_last = i
        fi
    };
    member[m].commit = MAX(member[m].commit, target);
    if
    :: !HAS(VOTERS(m), m) -> step_down(m)
    :: HAS(VOTERS(m), m) && member[m].offered <= member[m].commit -> member[m].offered = 0; member[m].recipients = 0
    :: else
    fi
}

inline append_own(m, is_change) {
    member[m].log[member[m].last + 1] = member[m].term + CHANGE * (is_change || CHANGED_AT(m, member[m].last));
    member[m].last++
}

inline sync_entry(m) {
    member[m].stable++;
    for (i : member[m].stable .. ENTRIES) { member[m].disk[i] = (i == member[m].stable -> member[m].log[i] : 0) };
    member[m].disk_term = MAX(member[m].disk_term, TERM_AT(m, member[m].stable))
}

inline crash(m) {
    enter_term(m, member[m].disk_term);
    member[m].commit = 0;
    for (i : 0 .. ENTRIES) {
        member[m].log[i] = member[m].disk[i];
        member[m].last = (member[m].disk[i] -> i : member[m].last)
    };
    member[m].stable = member[m].last
}

/* A vote leaves only when all earlier writes are durable. */
#define GRANTS(v, c) (member[v].term <= member[c].term && RANK(v) <= RANK(c) && member[v].stable == member[v].last)
#define WINS(c, v, w) (!member[c].leads && member[c].term < TERMS && HAS(VOTERS(c), c) && \
    GRANTS(c, c) && GRANTS(v, c) && GRANTS(w, c) && IS_MAJORITY(c, BIT(c) | BIT(v) | BIT(w)))

inline vote(m) {
    enter_term(m, target);
    member[m].disk_term = target
}

/* Checks that the new leader has every committed entry. */
inline elect(c, v, w) {
    target = member[c].term + 1;
    vote(c); vote(v); vote(w);
    for (i : 1 .. chosen_last) { assert(member[c].log[i] == chosen[i]) };
    member[c].leads = true;
    if
    :: member[c].last < ENTRIES -> append_own(c, false)
    :: else
    fi
}

inline find_agreement(l, f) {
    target = 0;
    for (i : 1 .. member[l].last) { target = (member[f].log[i] == member[l].log[i] -> i : target) }
}

inline replicate_entry(l, f) {
    find_agreement(l, f);
    assert(member[f].commit <= target);
    member[f].stable = MIN(member[f].stable, target);
    member[f].last = target + 1;
    for (i : target + 1 .. ENTRIES) { member[f].log[i] = (i == target + 1 -> member[l].log[i] : 0) };
    skip
}

/* Commit the first entry of the leader's term after its commit index, if a majority acknowledges it. */
inline count_acknowledgements(l) {
    target = member[l].commit + 1;
    do
    :: !IS_CURRENT(l, target) -> target++
    :: else -> break
    od;
    holders = 0;
    for (j : 0 .. MEMBERS - 1) {
        holders = holders | ((FOLLOWS(j, l) && member[j].disk[target] == member[l].log[target]) << j)
    };
    if
    :: IS_MAJORITY(l, holders) -> commit_target(l)
    :: else
    fi
}

/* Offers and reads */

inline send_offer(l, f) {
    member[l].offered = OFFERABLE(l);
    member[l].recipients = member[l].recipients | BIT(f);
    member[f].offer[member[l].term] = member[l].offered
}

#define TAKE(f, t, index) d_step { \
    t <= TERMS && ACCEPTS(f, t) && member[f].commit < index && index <= MIN(member[f].offer[t], TAKEABLE(f)) && \
    MAY_TAKE(f, index) -> target = index; commit_target(f) }
#define TAKE_ANY(f, t) TAKE(f, t, 1) :: TAKE(f, t, 2) :: TAKE(f, t, 3)

inline begin_read(m) {
    stage = ARRIVED;
    reader = m;
    read_term = member[m].term;
    must_see = chosen_last
}

/* A follower that makes a majority with the leader is sent its bound at once. The round is its fallback. */
inline open_round(l) {
    assert(reader == l || !IS_MAJORITY(l, BIT(l) | BIT(reader)) || FOLLOWER_BOUND(l) >= must_see);
    stage = ROUND;
    reader = 0;
    bound = ROUND_BOUND(l);
#ifdef TakesOldReports
    reported = member[l].recipients;
#endif
    confirmed = BIT(l)
}

inline report(l, f) {
    confirmed = confirmed | BIT(f);
    reported = reported | BIT(f);
    target = (HAS(member[l].recipients, f) -> MIN(REPORT(f), member[l].offered) : 0);
    commit_target(l)
}

/* Renewals use the bound as soon as a majority has responded. Reads use a committed index. */
inline check_round(l) {
    assert(bound >= must_see);
    assert(!HAS_REPORTS(l) || MIN(bound, member[l].commit) >= must_see)
}

#define HAS_ROUND(l) (stage == ROUND && member[l].leads && member[l].term == read_term)
#define ME _pid

active [MEMBERS] proctype Alone() {
    do
    :: d_step { member[ME].leads && member[ME].last < ENTRIES -> append_own(ME, false) }
    :: d_step { BEFORE != AFTER && HAS_BEGUN(ME) && member[ME].last < ENTRIES -> append_own(ME, true) }
    :: d_step { member[ME].stable < member[ME].last -> sync_entry(ME) }
    :: d_step { member[ME].term -> crash(ME) }
    :: d_step { member[ME].leads && member[ME].commit < member[ME].last && IS_CURRENT(ME, member[ME].last) ->
                count_acknowledgements(ME) }
    :: TAKE_ANY(ME, 1)
    :: TAKE_ANY(ME, 2)
    :: TAKE_ANY(ME, 3)
    :: d_step { stage == UNBORN && chosen_last && member[ME].leads -> begin_read(ME) }
    :: d_step { stage == ARRIVED && HAS_BEGUN(ME) && member[ME].term == read_term -> open_round(ME) }
    :: d_step { HAS_ROUND(ME) && IS_MAJORITY(ME, confirmed) -> check_round(ME) }
    od
}

/* What member `l` can do with member `f`. `w` is a further voter in an election. */
proctype Pair(byte l; byte f; byte w) {
    do
    :: d_step { WINS(l, f, f) -> elect(l, f, f) }
    :: d_step { WINS(l, f, w) -> elect(l, f, w) }
    :: d_step { member[f].term < member[l].term -> enter_term(f, member[l].term) }
    :: d_step { FOLLOWS(f, l) && member[f].log[member[l].last] != member[l].log[member[l].last] ->
                replicate_entry(l, f) }
    :: d_step { FOLLOWS(f, l) && member[f].commit < member[l].commit ->
                find_agreement(l, f); target = MIN(target, member[l].commit); commit_target(f) }
    :: d_step { IS_SETTLED(l) && IS_PARTNER(l, f) && OFFERABLE(l) > member[l].commit -> send_offer(l, f) }
    :: d_step { stage == UNBORN && chosen_last && FOLLOWS(f, l) -> begin_read(f) }
    :: d_step { HAS_ROUND(l) && FOLLOWS(f, l) -> report(l, f) }
    /* The plain response of a member that has gone back to an earlier release. */
    :: d_step { HAS_ROUND(l) && FOLLOWS(f, l) -> confirmed = confirmed | BIT(f) }
    od
}

/* Member 0 leads term 1, and has committed its first entry, which has index 0. */
init {
    byte l, k;
    atomic {
        for (l : 0 .. MEMBERS - 1) {
            member[l].term = 1; member[l].disk_term = 1; member[l].log[0] = 1; member[l].disk[0] = 1;
            for (k : 1 .. MEMBERS - 1) { run Pair(l, (l + k) % MEMBERS, (l + k % (MEMBERS - 1) + 1) % MEMBERS) }
        };
        member[0].leads = true
    }
}
