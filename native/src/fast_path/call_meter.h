/* Counts and times the calls of native clients, from the batches that a process receives and sends (kvorum/wire.py).
 *
 * A call begins with a call or stream-open record. It ends with the reply or stream-close that has its method and ID,
 * or as CANCELLED when the client sends a stream-close for it or disconnects. An error that belongs to no call, such as
 * the one for a malformed batch, counts as a call of its own. A cancelled call may or may not get a response, and is
 * not remembered: once a client has cancelled a call, such an error with that method and an ID is taken for a late one.
 *
 * With a tracker, the meter also reports the source of each call, and the calls that were slow (call_tracker.h). */
#ifndef KVORUM_CALL_METER_H
#define KVORUM_CALL_METER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "call_tracker.h"

/* cdef: begin */

enum {
    METER_METHODS = 64,      /* rows; row 0 has the unknown methods */
    METER_CODES = 17,
    METER_BOUNDS = 18,
    METER_STARTED = 0,       /* in a row: calls started */
    METER_ENDED = 1,         /* calls ended, by code */
    METER_LASTED = 18,       /* timed calls by duration: a bucket for each bound, and one for longer calls */
    METER_SECONDS = 37,      /* their total duration */
    METER_ROW = 38,
    METER_TIMED_MAX = 131072 /* for one client; further calls in flight are counted but not timed */
};

struct call_meter {
    double *rows;
    double bounds[METER_BOUNDS];
    uint64_t known;     /* a bit for each method that has its own row */
    uint64_t seed;      /* secret, so that a client cannot choose IDs that collide */
    size_t records_max; /* a batch with more records is malformed */
    struct call_tracker *tracker; /* or NULL */
};

struct meter_client;

/* The meter must outlive the client. NULL if there is no memory. `number` identifies the client in the tracker. A
 * `local` client can be a gateway: the upper half of its IDs is a connection, and its calls are not added to `rows`. */
struct meter_client *meter_client_new(const struct call_meter *meter, uint32_t number, bool local);
void meter_client_free(struct meter_client *client);

/* Any bytes are safe. `now` is in seconds. */
void meter_received(struct meter_client *client, const char *batch, size_t size, double now);
void meter_sent(struct meter_client *client, const char *batch, size_t size, double now);
void meter_disconnected(struct meter_client *client, double now);

/* cdef: end */

#endif
