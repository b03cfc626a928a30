#include "call_meter.h"

#include <stdlib.h>
#include <string.h>

enum { HEADER = 16, SLOTS_MIN = 8, SLOTS_KEPT = 512, LOCAL_SLOTS_KEPT = 8192 };
enum { CALL = 0, REPLY = 1, STREAM_OPEN = 2, STREAM_CLOSE = 4, PART = 10, RECORDED_ERROR = 12 };
enum { CANCELLED = 1, UNKNOWN = 2 };

struct header {
    uint32_t length;
    uint8_t method, kind;
    uint16_t status;
    uint64_t id;
};
_Static_assert(sizeof(struct header) == HEADER, "a record's header has no padding");

struct call {
    uint64_t id;
    double began;
    uint32_t length;
    uint16_t token_slot;
    uint8_t row;
    bool used : 1, stream : 1;
    uint8_t head[TRACKER_HEAD_BYTES]; /* with a tracker: the first bytes of the request */
};

struct meter_client {
    const struct call_meter *meter;
    uint32_t number;
    bool local;
    struct call *slots; /* a hash table with linear probing, at most half full */
    size_t size, count;
    uint64_t cancelled; /* a bit for each row in which the client has cancelled a call */
    uint32_t untimed[METER_METHODS]; /* calls in flight that are not in the table: it was full, or had their ID */
};

struct meter_client *meter_client_new(const struct call_meter *meter, uint32_t number, bool local) {
    struct meter_client *c = calloc(1, sizeof *c);
    if (c) *c = (struct meter_client){.meter = meter, .number = number, .local = local};
    return c;
}

void meter_client_free(struct meter_client *c) {
    free(c->slots);
    free(c);
}

static size_t home(const struct meter_client *c, uint64_t id) {
    uint64_t x = (id ^ c->meter->seed) * 0x9e3779b97f4a7c15u;
    return (size_t)(((x ^ x >> 32) * 0xd6e8feb86659fd93u) >> 32) & (c->size - 1);
}

/* The slot of this call, or the free slot where it belongs. */
static struct call *find(const struct meter_client *c, uint8_t row, uint64_t id) {
    for (size_t at = home(c, id);; at = (at + 1) & (c->size - 1)) {
        struct call *slot = &c->slots[at];
        if (!slot->used || (slot->id == id && slot->row == row)) return slot;
    }
}

static bool make_space(struct meter_client *c) {
    if (c->count < c->size / 2) return true;
    if (c->count >= METER_TIMED_MAX) return false;
    size_t old_size = c->size, size = old_size ? 2 * old_size : SLOTS_MIN;
    struct call *old = c->slots, *slots = calloc(size, sizeof *slots);
    if (!slots) return false;
    c->slots = slots;
    c->size = size;
    for (size_t at = 0; at < old_size; at++)
        if (old[at].used) *find(c, old[at].row, old[at].id) = old[at];
    free(old);
    return true;
}

/* Free a slot, and move up the calls behind it that could no longer be found. */
static void erase(struct meter_client *c, struct call *slot) {
    size_t mask = c->size - 1, hole = (size_t)(slot - c->slots);
    for (size_t at = (hole + 1) & mask; c->slots[at].used; at = (at + 1) & mask) {
        if (((at - home(c, c->slots[at].id)) & mask) < ((at - hole) & mask)) continue;
        c->slots[hole] = c->slots[at];
        hole = at;
    }
    c->slots[hole].used = false;
    if (--c->count || c->size <= (c->local ? LOCAL_SLOTS_KEPT : SLOTS_KEPT)) return;
    free(c->slots);
    c->slots = NULL;
    c->size = 0;
}

static uint8_t row_of(const struct meter_client *c, uint8_t method) {
    return method < METER_METHODS && (c->meter->known >> method & 1) ? method : 0;
}

static void add(const struct meter_client *c, size_t row, size_t cell, double amount) {
    if (!c->local) c->meter->rows[row * METER_ROW + cell] += amount;
}

static struct call_source source_of(const struct meter_client *c, uint64_t id, uint16_t token_slot) {
    return (struct call_source){c->number, c->local ? (uint32_t)(id >> 32) : 0, token_slot};
}

static void copy_head(uint8_t *head, const char *payload, size_t length) {
    if (length >= TRACKER_HEAD_BYTES)
        memcpy(head, payload, TRACKER_HEAD_BYTES); /* a constant size needs no function call */
    else
        memcpy(head, payload, length);
}

/* Tell the tracker if the call was slow. `response` has `length` bytes if `code` is not 0. */
static void report_if_slow(const struct meter_client *c, const struct call *call, unsigned code, const char *response,
                           uint32_t length, double now) {
    struct call_tracker *tracker = c->meter->tracker;
    double seconds = now - call->began;
    if (!tracker || seconds <= tracker->slow_seconds || call->stream || !(tracker->slow_methods >> call->row & 1)) return;
    struct slow_call *slow = tracker_add_slow(tracker);
    if (!slow) return;
    *slow = (struct slow_call){.id = call->id, .seconds = seconds, .source = source_of(c, call->id, call->token_slot),
                               .method = call->row, .code = code, .request_bytes = call->length, .response_bytes = length};
    memcpy(slow->request, call->head, TRACKER_HEAD_BYTES);
    if (code) copy_head(slow->error, response, length);
}

static void count_timed(const struct meter_client *c, const struct call *call, unsigned code, double now) {
    if (c->local) return;
    double *row = c->meter->rows + call->row * METER_ROW, seconds = now - call->began;
    size_t bucket = 0;
    while (bucket < METER_BOUNDS && seconds > c->meter->bounds[bucket]) bucket++;
    row[METER_ENDED + code] += 1;
    row[METER_LASTED + bucket] += 1;
    row[METER_SECONDS] += seconds;
}

static void begin(struct meter_client *c, const struct header *h, const char *payload, double now) {
    uint8_t row = row_of(c, h->method);
    add(c, row, METER_STARTED, 1);
    if (c->meter->tracker) tracker_count(c->meter->tracker, source_of(c, h->id, h->status));
    struct call *slot = make_space(c) ? find(c, row, h->id) : NULL;
    if (!slot || slot->used) {
        c->untimed[row]++;
        return;
    }
    slot->id = h->id;
    slot->began = now;
    slot->length = h->length;
    slot->token_slot = h->status;
    slot->row = row;
    slot->used = true;
    slot->stream = h->kind == STREAM_OPEN;
    if (c->meter->tracker) copy_head(slot->head, payload, h->length);
    c->count++;
}

static struct call *in_flight(const struct meter_client *c, const struct header *h) {
    struct call *slot = c->count ? find(c, row_of(c, h->method), h->id) : NULL;
    return slot && slot->used ? slot : NULL;
}

static void cancel(struct meter_client *c, const struct header *h, double now) {
    struct call *call = in_flight(c, h);
    uint8_t row = row_of(c, h->method);
    if (call) {
        count_timed(c, call, CANCELLED, now);
        report_if_slow(c, call, CANCELLED, "", 0, now);
        erase(c, call);
    } else if (c->untimed[row]) {
        c->untimed[row]--;
        add(c, row, METER_ENDED + CANCELLED, 1);
    } else {
        return;
    }
    c->cancelled |= (uint64_t)1 << row;
}

static void end(struct meter_client *c, const struct header *h, const char *payload, double now) {
    unsigned code = h->status < METER_CODES ? h->status : UNKNOWN;
    struct call *call = in_flight(c, h);
    if (call) {
        count_timed(c, call, code, now);
        report_if_slow(c, call, code, payload, h->length, now);
        erase(c, call);
        return;
    }
    uint8_t row = row_of(c, h->method);
    if (c->untimed[row])
        c->untimed[row]--;
    else if (code && !(h->id && c->cancelled >> row & 1))
        add(c, row, METER_STARTED, 1);
    else
        return; /* the notice of a shutdown, or the late response to a cancelled call */
    add(c, row, METER_ENDED + code, 1);
}

/* A response in parts ends its call with the first one, which begins with the total length. */
static void end_with_part(struct meter_client *c, struct header h, const char *payload, double now) {
    if (h.status != 1 || h.length < sizeof h.length) return;
    memcpy(&h.length, payload, sizeof h.length);
    h.status = 0;
    end(c, &h, payload, now);
}

/* Read the header at `*at` and move past its record. False if no whole record is there. */
static bool next(const char *batch, size_t size, size_t *at, struct header *h) {
    if (size - *at < HEADER) return false;
    memcpy(h, batch + *at, HEADER);
    if (size - *at - HEADER < h->length) return false;
    *at += (size_t)HEADER + h->length;
    return true;
}

void meter_received(struct meter_client *c, const char *batch, size_t size, double now) {
    struct header h;
    size_t at = 0, records = 0;
    while (next(batch, size, &at, &h)) records++;
    if (at != size || records > c->meter->records_max) return; /* none of a malformed batch is executed */
    for (at = 0; next(batch, size, &at, &h);) {
        if (h.kind == CALL || h.kind == STREAM_OPEN)
            begin(c, &h, batch + at - h.length, now);
        else if (h.kind == STREAM_CLOSE)
            cancel(c, &h, now);
    }
}

void meter_sent(struct meter_client *c, const char *batch, size_t size, double now) {
    struct header h;
    for (size_t at = 0; next(batch, size, &at, &h);) {
        if (h.kind == REPLY || h.kind == STREAM_CLOSE || h.kind == RECORDED_ERROR)
            end(c, &h, batch + at - h.length, now);
        else if (h.kind == PART)
            end_with_part(c, h, batch + at - h.length, now);
    }
}

void meter_disconnected(struct meter_client *c, double now) {
    for (size_t at = 0; at < c->size; at++) {
        if (!c->slots[at].used) continue;
        count_timed(c, &c->slots[at], CANCELLED, now);
        report_if_slow(c, &c->slots[at], CANCELLED, "", 0, now);
    }
    for (size_t row = 0; row < METER_METHODS; row++) add(c, row, METER_ENDED + CANCELLED, c->untimed[row]);
    free(c->slots);
    *c = (struct meter_client){.meter = c->meter, .number = c->number, .local = c->local};
}
