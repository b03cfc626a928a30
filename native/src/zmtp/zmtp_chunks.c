/* Sends a client's large batches in chunk records (docs/internals/protocol.md, "Chunks"). See zmtp_inside.h.
 *
 *   zmtp_lend ──▶ backlog: whole batches, in the owner's memory ──a few chunks at a time──▶ zmtp_push
 *
 * Chunks are framed and encrypted only when the kernel has taken all earlier bytes, so a batch of any size is neither
 * copied nor encrypted in one step. Later batches wait in the backlog too, because CURVE's nonces must rise. */
#define _GNU_SOURCE
#include <endian.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "zmtp_inside.h"

enum { RECORD_HEAD_BYTES = 16, KIND_AT = 5, STATUS_AT = 6, KIND_CHUNK = 13 }; /* kvorum/wire.py */
enum { FRAME_HEAD_BYTES = 9 };
enum { WRITE_FRAMES = 8 };      /* in one write */
enum { ROUND_BYTES = 2 << 20 }; /* for one connection in one call; epoll reports it again */

struct batch {
    STAILQ_ENTRY(batch) next;
    struct zmtp_loan loan;
    size_t sent;
};

void zmtp_enable_chunks(struct zmtp *z, const void *name, size_t name_size) {
    struct connection *c = zmtp_named(z, name, name_size);
    pthread_mutex_lock(&z->lock);
    if (c && *c->address) c->chunks = c->has_heartbeats = true;
    pthread_mutex_unlock(&z->lock);
}

static void drop_first(struct backlog *backlog) {
    struct batch *b = STAILQ_FIRST(&backlog->batches);
    STAILQ_REMOVE_HEAD(&backlog->batches, next);
    backlog->count--;
    backlog->bytes -= b->loan.size;
    b->loan.release(b->loan.owner);
    free(b);
}

void zmtp_clear_backlog(struct connection *c) {
    while (c->backlog.count) drop_first(&c->backlog);
}

uint64_t zmtp_queued(struct zmtp *z, const void *name, size_t name_size) {
    pthread_mutex_lock(&z->lock);
    struct connection *c = zmtp_named(z, name, name_size);
    uint64_t bytes = c ? c->out.bytes + c->backlog.bytes : 0;
    if (c && !STAILQ_EMPTY(&c->out.pieces)) bytes -= STAILQ_FIRST(&c->out.pieces)->sent;
    if (c && c->backlog.count) bytes -= STAILQ_FIRST(&c->backlog.batches)->sent;
    if (bytes && *c->address) c->room_wanted = true;
    pthread_mutex_unlock(&z->lock);
    return bytes;
}

void zmtp_disconnect(struct zmtp *z, const void *name, size_t name_size) {
    pthread_mutex_lock(&z->lock);
    struct connection *c = zmtp_named(z, name, name_size);
    if (c) zmtp_stop_writing(c); /* not zmtp_end: the owner may still use taken messages, until the next zmtp_serve */
    pthread_mutex_unlock(&z->lock);
}

void zmtp_disconnect_key(struct zmtp *z, const unsigned char *key) {
    pthread_mutex_lock(&z->lock);
    for (uint32_t i = 0; i < z->slots_count; i++) {
        struct connection *c = z->slots[i];
        if (c && c->open && c->curve && !memcmp(curve_client(c->curve), key, CURVE_KEY_BYTES)) zmtp_stop_writing(c);
    }
    pthread_mutex_unlock(&z->lock);
}

static void write_record_head(unsigned char *to, size_t size, bool more) {
    uint32_t length = htole32((uint32_t)size);
    memset(to, 0, RECORD_HEAD_BYTES);
    memcpy(to, &length, sizeof length);
    to[KIND_AT] = KIND_CHUNK;
    to[STATUS_AT] = more;
}

/* Push the next frames of a batch: its chunks or, if it is small, itself. Returns 0 or an errno. */
static int push_frames(struct zmtp *z, struct connection *c, struct batch *b) {
    enum { HEAD_BYTES = FRAME_HEAD_BYTES + CURVE_HEAD_BYTES + RECORD_HEAD_BYTES };
    unsigned char heads[WRITE_FRAMES][HEAD_BYTES], *sealed = NULL;
    if (c->curve && !(sealed = malloc(WRITE_FRAMES * (HEAD_BYTES + ZMTP_CHUNK_BYTES)))) return ENOMEM;
    size_t record_head = b->loan.size > ZMTP_CHUNK_BYTES ? RECORD_HEAD_BYTES : 0, curve_head = sealed ? CURVE_HEAD_BYTES : 0;
    struct iovec parts[2 * WRITE_FRAMES];
    int count = 0, frames = 0;
    do {
        const unsigned char *data = (const unsigned char *)b->loan.data + b->sent;
        size_t left = b->loan.size - b->sent, size = left < ZMTP_CHUNK_BYTES ? left : ZMTP_CHUNK_BYTES;
        unsigned char *frame = sealed ? sealed + frames * (HEAD_BYTES + ZMTP_CHUNK_BYTES) : heads[frames];
        unsigned char *body = frame + zmtp_frame_head(frame, curve_head + record_head + size, 0);
        unsigned char *record = body + curve_head, *payload = record + record_head;
        if (record_head) write_record_head(record, size, size < left);
        if (sealed) {
            memcpy(payload, data, size);
            curve_seal(c->curve, body, record, record_head + size, 0);
            parts[count++] = (struct iovec){frame, (size_t)(payload - frame) + size};
        } else {
            parts[count++] = (struct iovec){frame, (size_t)(payload - frame)};
            parts[count++] = (struct iovec){(void *)data, size};
        }
        b->sent += size;
    } while (++frames < WRITE_FRAMES && b->sent < b->loan.size);
    int error = zmtp_push(z, c, parts, count, b->sent == b->loan.size);
    free(sealed);
    return error;
}

void zmtp_push_backlog(struct zmtp *z, struct connection *c) {
    size_t pushed = 0;
    while (c->backlog.count && !c->write_failed && STAILQ_EMPTY(&c->out.pieces) && pushed < ROUND_BYTES) {
        struct batch *b = STAILQ_FIRST(&c->backlog.batches);
        size_t before = b->sent;
        if (push_frames(z, c, b)) zmtp_stop_writing(c); /* nothing can follow half a batch */
        pushed += b->sent - before;
        if (b->sent == b->loan.size) drop_first(&c->backlog);
    }
}

/* Returns 0 or an errno. */
static int add(struct connection *c, const struct zmtp_loan *loan) {
    struct batch *b = malloc(sizeof *b);
    if (!b) return ENOMEM;
    *b = (struct batch){.loan = *loan};
    STAILQ_INSERT_TAIL(&c->backlog.batches, b, next);
    c->backlog.count++;
    c->backlog.bytes += loan->size;
    return 0;
}

bool zmtp_borrows(const struct zmtp *z, const void *name, size_t name_size, size_t size) {
    const struct connection *c = zmtp_named(z, name, name_size);
    return c && c->chunks && (size > ZMTP_CHUNK_BYTES || c->backlog.count);
}

int zmtp_lend(struct zmtp *z, const void *name, size_t name_size, const struct zmtp_loan *loan) {
    struct connection *c = zmtp_named(z, name, name_size);
    pthread_mutex_lock(&z->lock);
    int error = !c || c->write_failed ? EHOSTUNREACH : zmtp_is_full(z, c) ? EAGAIN : add(c, loan);
    if (error) {
        loan->release(loan->owner);
    } else {
        zmtp_push_backlog(z, c);
        zmtp_want(z, c, zmtp_has_output(c));
        if (c->write_failed) error = EHOSTUNREACH;
    }
    pthread_mutex_unlock(&z->lock);
    return error;
}
