/* Collects who makes calls, and which calls were slow. The call meter feeds it (call_meter.h), and
 * native/call_tracker.py empties it. Its size is fixed. */
#ifndef KVORUM_CALL_TRACKER_H
#define KVORUM_CALL_TRACKER_H

#include <stdint.h>

/* cdef: begin */

enum {
    TRACKER_SOURCES_MAX = 8192,
    TRACKER_INDEX_SLOTS = 16384, /* a power of two, more than TRACKER_SOURCES_MAX */
    TRACKER_SLOW_MAX = 16,
    TRACKER_HEAD_BYTES = 88
};

/* Where a call came from. */
struct call_source {
    uint32_t client;     /* the number of the connection to this process */
    uint32_t connection; /* of a gateway's client; 0 for other clients */
    uint32_t slot;       /* of the call's token */
};

struct source_count {
    struct call_source source;
    uint32_t calls;
};

struct slow_call {
    uint64_t id;
    double seconds;
    struct call_source source;
    uint32_t method, code, request_bytes, response_bytes;
    uint8_t request[TRACKER_HEAD_BYTES]; /* the first bytes of the payload */
    uint8_t error[TRACKER_HEAD_BYTES];   /* the same of the response, if `code` is not 0 */
};

struct call_tracker {
    uint64_t seed;          /* secret, so that a client cannot choose sources that collide */
    double slow_seconds;    /* a call that takes longer is slow */
    uint64_t slow_methods;  /* a bit for each method whose calls can be slow */
    uint64_t uncounted;     /* calls whose source did not fit into `counts` */
    uint64_t slow_count;    /* the first TRACKER_SLOW_MAX of them are in `slow` */
    uint32_t source_count;
    struct slow_call slow[TRACKER_SLOW_MAX];
    uint16_t index[TRACKER_INDEX_SLOTS]; /* a hash table with linear probing: 1 + the position in `counts`, or 0 */
    struct source_count counts[TRACKER_SOURCES_MAX];
};

void tracker_clear_counts(struct call_tracker *tracker);

/* cdef: end */

void tracker_count(struct call_tracker *tracker, struct call_source source);

/* Count a slow call. Returns the entry to fill in, or NULL if there is no space. */
struct slow_call *tracker_add_slow(struct call_tracker *tracker);

#endif
