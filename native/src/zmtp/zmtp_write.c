/* See zmtp_inside.h. */
#define _GNU_SOURCE
#include <endian.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include "zmtp_inside.h"

enum { PIECES_MAX = 16 }; /* of the queue, in one write */
enum { ROUTER_QUEUE_BYTES = 16 << 20 }; /* with queue_max, a ROUTER's queue is also full at this size */

void zmtp_want(struct zmtp *z, struct connection *c, bool writable) {
    if (c->writable_wanted == writable) return;
    struct epoll_event event = {.events = EPOLLIN | (writable ? EPOLLOUT : 0), .data.u64 = c->slot};
    epoll_ctl(z->epoll, EPOLL_CTL_MOD, c->fd, &event);
    c->writable_wanted = writable;
}

void zmtp_stop_writing(struct connection *c) {
    c->write_failed = true;
    shutdown(c->fd, SHUT_RDWR);
}

/* Write as much as the kernel takes. -1: the connection takes no more. */
static ssize_t put(struct connection *c, struct iovec *parts, int count) {
    struct msghdr message = {.msg_iov = parts, .msg_iovlen = (size_t)count};
    ssize_t sent;
    do sent = c->tls ? zmtp_tls_write(c->tls, parts, count) : sendmsg(c->fd, &message, MSG_NOSIGNAL | MSG_DONTWAIT);
    while (sent < 0 && errno == EINTR);
    if (sent > 0) c->has_sent = true;
    if (sent >= 0) return sent;
    if (errno == EAGAIN || errno == ENOBUFS) return 0;
    zmtp_stop_writing(c);
    return -1;
}

bool zmtp_has_output(const struct connection *c) {
    return !c->write_failed && (!STAILQ_EMPTY(&c->out.pieces) || c->backlog.count);
}

void zmtp_write_queue(struct connection *c) {
    while (!c->write_failed && !STAILQ_EMPTY(&c->out.pieces)) {
        struct iovec parts[PIECES_MAX];
        int count = 0;
        size_t wanted = 0;
        struct piece *p;
        STAILQ_FOREACH(p, &c->out.pieces, next) {
            if (count == PIECES_MAX) break;
            parts[count++] = (struct iovec){p->data + p->sent, p->size - p->sent};
            wanted += p->size - p->sent;
        }
        ssize_t sent = put(c, parts, count);
        if (sent < 0) break;
        for (size_t left = (size_t)sent; left;) {
            p = STAILQ_FIRST(&c->out.pieces);
            size_t took = left < p->size - p->sent ? left : p->size - p->sent;
            p->sent += took;
            left -= took;
            if (p->sent == p->size) queue_drop_first(&c->out);
        }
        if ((size_t)sent < wanted) break;
    }
}

void zmtp_flush(struct zmtp *z, struct connection *c) {
    zmtp_write_queue(c);
    zmtp_push_backlog(z, c);
    zmtp_want(z, c, zmtp_has_output(c));
}

int zmtp_push(struct zmtp *z, struct connection *c, struct iovec *parts, int count, bool ends_message) {
    ssize_t sent = 0;
    size_t size = 0;
    for (int i = 0; i < count; i++) size += parts[i].iov_len;
    if (!c->write_failed && STAILQ_EMPTY(&c->out.pieces)) sent = put(c, parts, count);
    if (c->write_failed && z->limits.queue_offline && ends_message) /* kept for the next connection */
        return queue_add(&c->out, parts, count, 0, true);
    if (c->write_failed) return z->dial ? EAGAIN : EHOSTUNREACH;
    if ((size_t)sent == size) return 0;
    int error = queue_add(&c->out, parts, count, (size_t)sent, ends_message);
    if (error && (sent || c->tls)) zmtp_stop_writing(c); /* nothing can follow half a message, or half a record of TLS */
    zmtp_want(z, c, zmtp_has_output(c));
    return error;
}

int zmtp_frame_head(unsigned char head[9], size_t size, int flags) {
    if (size < 256) {
        head[0] = (unsigned char)flags;
        head[1] = (unsigned char)size;
        return 2;
    }
    uint64_t length = htobe64(size);
    head[0] = (unsigned char)(flags | LONG);
    memcpy(head + 1, &length, sizeof length);
    return 9;
}

int zmtp_push_sealed(struct zmtp *z, struct connection *c, const struct iovec *frames, int count, int flags) {
    size_t room = 0, size = 0;
    for (int i = 0; i < count; i++) room += 9 + CURVE_HEAD_BYTES + frames[i].iov_len;
    unsigned char *sealed = malloc(room);
    if (!sealed) return ENOMEM;
    for (int i = 0; i < count; i++) {
        size += (size_t)zmtp_frame_head(sealed + size, CURVE_HEAD_BYTES + frames[i].iov_len, 0);
        curve_seal(c->curve, sealed + size, frames[i].iov_base, frames[i].iov_len,
                   (unsigned char)(i + 1 < count ? MORE : flags));
        size += CURVE_HEAD_BYTES + frames[i].iov_len;
    }
    struct iovec all = {sealed, size};
    int error = zmtp_push(z, c, &all, 1, !(flags & SEALED_COMMAND));
    free(sealed);
    return error;
}

struct connection *zmtp_named(const struct zmtp *z, const void *name, size_t name_size) {
    uint32_t found[2];
    if (name_size != sizeof found) return NULL;
    memcpy(found, name, sizeof found);
    struct connection *c = found[0] < z->slots_count ? z->slots[found[0]] : NULL;
    return c && c->serial == found[1] && c->open ? c : NULL;
}

const char *zmtp_address(const struct zmtp *z, const void *name, size_t name_size) {
    const struct connection *c = zmtp_named(z, name, name_size);
    return c ? c->address : NULL;
}

const void *zmtp_client_key(const struct zmtp *z, const void *name, size_t name_size) {
    const struct connection *c = zmtp_named(z, name, name_size);
    return c && c->curve ? curve_client(c->curve) : NULL;
}

bool zmtp_is_full(const struct zmtp *z, struct connection *c) {
    bool is_large = c->out.bytes + c->backlog.bytes >= ROUTER_QUEUE_BYTES;
    bool is_full = z->limits.queue_max && (c->out.messages + c->backlog.count >= z->limits.queue_max || is_large);
    c->room_wanted |= is_full;
    return is_full;
}

static int send_locked(struct zmtp *z, const void *name, size_t name_size, const void *head, size_t head_size,
                       const void *body, size_t body_size) {
    struct connection *c = z->peer;
    struct queue *q = c ? &c->out : &z->waiting;
    if (!z->dial) {
        c = zmtp_named(z, name, name_size);
        if (!c) return EHOSTUNREACH;
        if (c->backlog.count) c->room_wanted = true; /* this message must not overtake the backlog */
        if (c->backlog.count || zmtp_is_full(z, c)) return EAGAIN;
    } else if (z->limits.queue_max && q->messages >= z->limits.queue_max) {
        return EAGAIN;
    }
    if (c && c->curve) {
        struct iovec frames[2] = {{(void *)head, head_size}, {(void *)body, body_size}};
        return zmtp_push_sealed(z, c, frames, body_size ? 2 : 1, 0);
    }
    unsigned char first[9], second[9];
    struct iovec parts[4] = {
        {first, (size_t)zmtp_frame_head(first, head_size, body_size ? MORE : 0)},
        {(void *)head, head_size},
        {second, (size_t)zmtp_frame_head(second, body_size, 0)},
        {(void *)body, body_size},
    };
    int count = body_size ? 4 : 2;
    if (c) return zmtp_push(z, c, parts, count, true);
    return z->limits.queue_offline ? queue_add(q, parts, count, 0, true) : EAGAIN;
}

int zmtp_send(struct zmtp *z, const void *name, size_t name_size, const void *head, size_t head_size, const void *body,
              size_t body_size) {
    pthread_mutex_lock(&z->lock);
    int error = send_locked(z, name, name_size, head, head_size, body, body_size);
    pthread_mutex_unlock(&z->lock);
    return error;
}
