/* A model of reads at a follower (docs/internals/consensus.md), for Spin. test_reads_model.py runs it.
 *
 * Member 0 leads term 1. An earlier leader has committed entry 1, which member 0 does not know yet. Entry 2 is its own
 * first one. Entries 3 and 4 make the configurations SECOND and THIRD, or are writes if those are the same as before.
 *
 * Any member may campaign for term 2 at any time, and the voters heed no timeout, as in a transfer of the leadership.
 * The winner may commit at once. A crash loses a term that is not durable, and lowers a commit index.
 *
 * Member 1 has one read, whose request and bound can be late by any time. The model takes the worst case for the rest:
 * the election makes no progress after the read has arrived, and every member that could confirm the term does so. The
 * random walks (walk.py) add further terms, snapshots and duplicates.
 *
 * Parameters: FIRST, SECOND and THIRD have one bit for each voter, and from bit 8 on, one for each outgoing voter. The
 * other members are learners. The name of a class in wrong_reads.py removes one condition.
 */

#define MEMBERS 5
#define LEADER 0
#define READER 1
#define NOBODY 7
#define LAST (FIRST == THIRD -> 3 : 4)
#define OF_TERM_2 9  /* an index that only the next leader has */

byte held[MEMBERS] = 1;  /* the last entry on each member's disk */
byte commit;             /* the leader's */
byte offered;
byte chosen = 1;         /* the highest index that any member has committed */

byte candidate_last;     /* 0 until a member campaigns */
short electorate;        /* the candidate's configuration */
byte votes;              /* the members that have sent their vote in term 2 */
byte durable;            /* those that have term 2 on disk */
byte writing = NOBODY;   /* one that has it only in memory */

byte must_see;           /* `chosen` when the read arrived; 0 until then */
bool has_bound;
byte bound;
byte named;              /* the leader's commit index, whose configuration it has named with the bound */

#define BIT(m) (1 << (m))
#define HAS(set, m) (((set) >> (m)) & 1)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3) + HAS(set, 4))
#define MIN(a, b) ((a) < (b) -> (a) : (b))
#define MAX(a, b) ((a) > (b) -> (a) : (b))
#define AT(index) ((index) >= 4 -> THIRD : ((index) == 3 -> SECOND : FIRST))
#define VOTERS(configuration) ((configuration | configuration >> 8) & 255)
#define WINS(half, set) (2 * COUNT((set) & (half)) > COUNT(half))
#define IS_MAJORITY(configuration, set) \
    (WINS(configuration, set) && (configuration < 256 || WINS(configuration >> 8, set)))
#define IN_TERM_1(m) (!HAS(durable, m) && writing != m)
#define LEADS (IN_TERM_1(LEADER) && HAS(VOTERS(AT(commit)), LEADER))
#define HAS_BEGUN (commit >= 2)
#define IS_SETTLED (HAS_BEGUN && AT(held[LEADER]) == AT(commit))
#define HOLDS(m, index) ((held[m] >= index) << m)
#define HOLDERS(index) (HOLDS(0, index) | HOLDS(1, index) | HOLDS(2, index) | HOLDS(3, index) | HOLDS(4, index))
/* A member's commit index is at most the leader's. After a crash, it is only what its log proves. */
#define KNOWN(m) MIN(held[m], MAX(commit, offered))
#define PROVEN(m) (held[m] == 4 && THIRD != SECOND && SECOND != FIRST -> 3 : 0)

/* The conditions */

#ifdef NamesABoundBeforeItsFirstCommit
#define MAY_NAME_BOUND LEADS
#else
#define MAY_NAME_BOUND (LEADS && HAS_BEGUN)
#endif

#ifdef NamesItsCommitIndex
#define BOUND commit
#else
#define BOUND MAX(commit, offered)
#endif

#if defined(ConfirmsAnOldTerm) || defined(TakesOldConfirmations)
#define CONFIRMERS 31
#else
#define CONFIRMERS (31 & ~durable)
#endif

#ifdef CountsInItsOwnConfiguration
#define MAY_COUNT(index) true
#else
#define MAY_COUNT(index) (AT(index) == AT(named))
#endif

#if defined(NeedsNoConfirmation)
#define IS_ENOUGH(configuration) true
#elif defined(CountsLearners)
#define IS_ENOUGH(configuration) (2 * COUNT(CONFIRMERS) > COUNT(VOTERS(configuration)))
#elif defined(CountsOneHalf)
#define IS_ENOUGH(configuration) WINS(configuration, CONFIRMERS)
#else
#define IS_ENOUGH(configuration) IS_MAJORITY(configuration, CONFIRMERS)
#endif

#ifdef SpeaksBeforeItsDisk
#define MAY_SEND_VOTE(m) (!IN_TERM_1(m))
#else
#define MAY_SEND_VOTE(m) HAS(durable, m)
#endif

#define CAMPAIGN(m, index) d_step { !must_see && !candidate_last && HAS(VOTERS(AT(index)), m) -> \
    candidate_last = held[m]; electorate = AT(index); writing = m }

/* The reader's commit index is `index` when it gets the bound. */
#define SERVE(index) d_step { has_bound && index <= KNOWN(READER) && MAY_COUNT(index) && IS_ENOUGH(AT(index)) -> \
    assert(bound >= must_see) }

/* Only the durable terms matter from now on. */
inline forget_election() {
    candidate_last = 0; electorate = 0; votes = 0
}

#define ME _pid

active [MEMBERS] proctype Member() {
end:
    do
    :: d_step { LEADS && IN_TERM_1(ME) && held[ME] < held[LEADER] -> held[ME]++ }
    :: d_step { LEADS && IS_SETTLED && ME != LEADER && held[ME] > MAX(commit, offered) &&
                IS_MAJORITY(AT(commit), BIT(LEADER) | BIT(ME)) -> offered = held[ME]; chosen = MAX(chosen, offered) }
    :: CAMPAIGN(ME, KNOWN(ME))
    :: CAMPAIGN(ME, PROVEN(ME))
    :: d_step { !must_see && candidate_last && writing == NOBODY && IN_TERM_1(ME) -> writing = ME }
    :: d_step { !must_see && writing == ME -> writing = NOBODY; durable = durable | BIT(ME) }
    :: d_step { writing == ME -> writing = NOBODY }  /* a crash */
    :: d_step { !must_see && MAY_SEND_VOTE(ME) && held[ME] <= candidate_last -> votes = votes | BIT(ME) }
    od
}

active proctype Cluster() {
end:
    do
    :: d_step { LEADS && held[LEADER] < LAST && (held[LEADER] == 1 || IS_SETTLED) -> held[LEADER]++ }
    :: d_step { LEADS && held[LEADER] > MAX(commit, 1) && IS_MAJORITY(AT(commit), HOLDERS(MAX(commit, 1) + 1)) ->
                commit = MAX(commit, 1) + 1; chosen = MAX(chosen, commit) }
    :: d_step { !must_see && candidate_last && IS_MAJORITY(electorate, votes) -> chosen = OF_TERM_2 }
    :: d_step { !must_see && IN_TERM_1(READER) -> must_see = chosen; forget_election() }
    :: d_step { must_see && MAY_NAME_BOUND -> has_bound = true; bound = BOUND; named = commit }
    :: SERVE(0)
    :: SERVE(2)
    :: SERVE(3)
    :: SERVE(4)
    od
}
