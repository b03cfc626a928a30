/* See zmtp_inside.h. */
#define _GNU_SOURCE
#include <endian.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "zmtp_inside.h"

enum {
    READ_BYTES = 1 << 16,     /* initial size of a buffer */
    READ_BYTES_MAX = 1 << 21, /* with so many bytes of whole messages, a connection is not read further in this round */
    COMMAND_BYTES_MAX = 4096,
};
#define INPUT_BYTES_MAX (256ull << 20) /* for all connections together; see make_room */

void zmtp_release_input(struct zmtp *z, struct connection *c) {
    z->input_bytes -= c->size;
    if (c->size == READ_BYTES && !z->spare)
        z->spare = c->in;
    else
        free(c->in);
    c->in = NULL;
    c->size = c->from = c->whole = c->scanned = c->to = 0;
}

/* Handle a command. False: the connection must end. */
static bool command(struct zmtp *z, struct connection *c, unsigned char *body, size_t size) {
    if (!c->open) return zmtp_shake(z, c, body, size);
    zmtp_answer_ping(z, c, body, size);
    return true;
}

static bool refuse_size(struct zmtp *z, const struct connection *c) {
    char reason[80];
    uint64_t limit = z->limits.message_max - (z->curve ? CURVE_HEAD_BYTES : 0);
    snprintf(reason, sizeof reason, "it sent a message of more than %" PRIu64 " bytes", limit);
    zmtp_refuse(z, c, reason);
    return false;
}

/* Find the ends of messages. False: the bytes are not ZMTP, or exceed a limit. */
static bool scan(struct zmtp *z, struct connection *c) {
    if (!c->greeted && !zmtp_greet(z, c)) return false;
    if (!c->greeted) return true;
    for (;;) {
        unsigned char *frame = c->in + c->scanned;
        size_t have = c->to - c->scanned, head = have && frame[0] & LONG ? 9 : 2;
        if (have && frame[0] > (MORE | LONG | COMMAND)) return false;
        if (have < head) return true;
        uint64_t size = frame[1];
        if (head == 9) {
            memcpy(&size, frame + 1, sizeof size);
            size = be64toh(size);
        }
        bool is_command = frame[0] & COMMAND, is_sealed = c->curve && c->open;
        bool is_consumed = is_command || c->keyless; /* here, and the owner never sees it */
        if (!is_sealed && (is_consumed ? size > COMMAND_BYTES_MAX || frame[0] & MORE : !c->open)) return false;
        if (c->message_bytes > z->limits.message_max || size > z->limits.message_max - c->message_bytes)
            return refuse_size(z, c);
        if (have - head < size) return true;
        int flags = frame[0];
        size_t before = head; /* the data */
        if (is_sealed) {
            if (!curve_open(c->curve, frame + head, size)) return false;
            before += CURVE_HEAD_BYTES;
            flags = frame[before - 1];
            is_command = flags & SEALED_COMMAND;
        }
        bool amid = c->scanned != c->whole; /* inside a message: libzmq sends heartbeats there, too */
        c->scanned += head + size;
        if (is_command && !command(z, c, frame + before, head + size - before)) return false;
        if (c->keyless) {
            if (!is_command) zmtp_send_advice(z, c, frame + head, size);
        } else if (!is_command || amid) {
            c->message_bytes += head + size; /* heads count, or a message of many empty frames would have no bound */
            if (is_command || flags & MORE) continue;
            if (!z->limits.discard_input && !c->messages++) TAILQ_INSERT_TAIL(&z->ready, c, ready);
            c->arrived++;
            if (c->list) zmtp_list(c, &z->heard);
        }
        c->message_bytes = 0;
        c->whole = c->scanned;
        if (!c->messages) c->from = c->whole;
    }
}

static bool is_over_limit(const struct zmtp *z) {
    return z->limits.message_max < ZMTP_UNLIMITED && z->input_bytes > INPUT_BYTES_MAX;
}

/* Whether a connection that is not local has complete messages. Its buffer becomes free when the owner takes them. */
static bool has_remote_messages(const struct zmtp *z) {
    const struct connection *c;
    TAILQ_FOREACH(c, &z->ready, ready)
        if (*c->address) return true;
    return false;
}

/* End the connection with the largest buffer, which is perhaps one that sends a large message for ever. */
static void shed(struct zmtp *z, const struct connection *but) {
    struct connection *largest = NULL;
    for (uint32_t i = 0; i < z->slots_count; i++) {
        struct connection *c = z->slots[i];
        bool may_end = c && c != but && *c->address && c->size && !c->messages && !c->is_emptied; /* none of this node */
        if (may_end && (!largest || c->size > largest->size)) largest = c;
    }
    if (!largest) return;
    zmtp_refuse(z, largest, "it sent the largest of too many unfinished messages");
    zmtp_end(z, largest);
}

/* Make room at the end of the buffer. Taken messages are removed first. Where the length of messages is limited, so is
 * the memory of all buffers: strangers may send any number of unfinished messages. While complete ones wait for the owner,
 * no connection ends: zmtp_read leaves the others unread instead. */
static bool make_room(struct zmtp *z, struct connection *c) {
    if (is_over_limit(z) && !has_remote_messages(z)) shed(z, c);
    if (!c->in) {
        c->in = z->spare ? z->spare : malloc(READ_BYTES);
        z->spare = NULL;
        c->size = c->in ? READ_BYTES : 0;
        z->input_bytes += c->size;
        return c->in;
    }
    if (c->from) {
        memmove(c->in, c->in + c->from, c->to - c->from);
        c->whole -= c->from;
        c->scanned -= c->from;
        c->to -= c->from;
        c->from = 0;
    }
    if (c->to < c->size) return true;
    unsigned char *larger = realloc(c->in, 2 * c->size);
    if (!larger) return false;
    c->in = larger;
    z->input_bytes += c->size;
    c->size *= 2;
    return true;
}

bool zmtp_put_input(struct zmtp *z, struct connection *c, const unsigned char *data, size_t size) {
    _Static_assert((int)ZMTP_STATE_BYTES <= (int)READ_BYTES, "it fits into a new buffer");
    if (!make_room(z, c)) return false;
    memcpy(c->in, data, size);
    c->to = size;
    return true;
}

void zmtp_read(struct zmtp *z, struct connection *c) {
    zmtp_note_input(z, c);
    if (c->messages) return; /* the owner must take them first */
    if (c->refused) return zmtp_end(z, c);
    if (is_over_limit(z) && c->open && *c->address && has_remote_messages(z)) return; /* epoll reports it again */
    for (size_t decrypted = 0;;) {
        /* Read ahead: one read() then takes all records that have arrived. The loop goes on until OpenSSL holds none
         * of them, so it must stop reading ahead to end during a flood. */
        if (c->tls && c->open) SSL_set_read_ahead(c->tls, decrypted < READ_BYTES_MAX);
        bool fits = make_room(z, c);
        size_t room = c->size - c->to;
        ssize_t got = !fits    ? 0
                      : c->tls ? zmtp_tls_read(c->tls, c->in + c->to, room)
                               : recv(c->fd, c->in + c->to, room, MSG_DONTWAIT);
        if (got < 0 && errno == EINTR) continue;
        if (got < 0 && errno == EAGAIN) break;
        if (got < 0 && c->tls && !c->open) zmtp_refuse_tls(z, c); /* a listener checks the caller's certificate last */
        if (got <= 0 && !c->messages) return zmtp_end(z, c);
        if (got <= 0 && c->tls) zmtp_stop_writing(c); /* so that epoll reports the end again */
        if (got <= 0) break; /* the connection ends when they are taken */
        c->to += (size_t)got;
        if (!scan(z, c)) {
            if (!c->messages) return zmtp_end(z, c);
            c->to = c->scanned = c->whole; /* complete messages can still be taken */
            c->refused = true;
            zmtp_stop_writing(c);
            break;
        }
        if (c->tls) { /* gives one record at a time; epoll doesn't report what it holds */
            decrypted += (size_t)got;
            bool seems_last = c->open && got < SSL3_RT_MAX_PLAIN_LENGTH; /* if more has arrived, epoll reports it */
            if ((seems_last || decrypted >= READ_BYTES_MAX) && !SSL_has_pending(c->tls)) break;
        } else if ((size_t)got < room || (c->messages && c->whole >= READ_BYTES_MAX)) {
            break;
        }
    }
    if (c->from == c->to) zmtp_release_input(z, c);
}

void zmtp_release_taken(struct zmtp *z) {
    struct connection *c;
    while ((c = STAILQ_FIRST(&z->emptied))) {
        STAILQ_REMOVE_HEAD(&z->emptied, emptied);
        c->is_emptied = false;
        if (c->from == c->to) zmtp_release_input(z, c);
    }
}

void zmtp_pause(struct zmtp *z, const void *name, size_t name_size, bool paused) {
    struct connection *c = zmtp_named(z, name, name_size);
    if (c) c->paused = paused;
}

static struct connection *first_ready(const struct zmtp *z) {
    struct connection *c = TAILQ_FIRST(&z->ready);
    while (c && c->paused) c = TAILQ_NEXT(c, ready);
    return c;
}

bool zmtp_has_messages(const struct zmtp *z) {
    return first_ready(z) != NULL;
}

int zmtp_take(struct zmtp *z, struct zmtp_part *parts, int room) {
    struct connection *c = first_ready(z);
    if (!c) return 0;
    int count = 0;
    if (!z->dial) parts[count++] = (struct zmtp_part){&c->slot, ZMTP_NAME_BYTES, false};
    for (bool more = true; more;) {
        const unsigned char *frame = c->in + c->from;
        uint64_t size = frame[1], head = 2;
        if (frame[0] & LONG) {
            memcpy(&size, frame + 1, sizeof size);
            size = be64toh(size);
            head = 9;
        }
        c->from += head + size;
        int flags = frame[0], command = COMMAND;
        if (c->curve) { /* it was decrypted where it is */
            head += CURVE_HEAD_BYTES;
            size -= CURVE_HEAD_BYTES;
            flags = frame[head - 1];
            command = SEALED_COMMAND;
        }
        if (flags & command) continue; /* was handled when it arrived */
        more = flags & MORE;
        if (count < room) parts[count++] = (struct zmtp_part){frame + head, size, false};
    }
    parts[count - 1].last = true;
    TAILQ_REMOVE(&z->ready, c, ready);
    if (--c->messages) {
        TAILQ_INSERT_TAIL(&z->ready, c, ready); /* connections take turns */
    } else {
        c->from = c->whole;
        STAILQ_INSERT_TAIL(&z->emptied, c, emptied);
        c->is_emptied = true;
    }
    return count;
}
