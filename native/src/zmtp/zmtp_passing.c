/* Moves an open connection from one ROUTER to another, usually of another process. See zmtp_detach in zmtp.h.
 *
 *   state   | struct passed | the beginning of a frame that is arriving | bytes that the kernel has not taken |
 *
 * Both ROUTERs run the same build, so the layout needs no version. */
#define _GNU_SOURCE
#include <errno.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "zmtp_inside.h"

struct passed {
    char address[INET6_ADDRSTRLEN];
    uint8_t has_curve, chunks, knows_pong, has_heartbeats;
    uint32_t ttl_ms, unread, unwritten;
    struct curve_session curve;
};

static size_t unwritten(const struct connection *c) {
    const struct piece *first = STAILQ_FIRST(&c->out.pieces);
    return first ? c->out.bytes - first->sent : 0;
}

/* Returns 0 or an errno of zmtp_detach. The frames of a begun message are decrypted already, so they cannot move. */
static int obstacle(const struct connection *c) {
    if (!c || c->write_failed || c->refused) return EHOSTUNREACH;
    bool is_new = c->arrived == 1 && !c->messages && c->scanned == c->whole && !c->backlog.count;
    if (!*c->address || c->tls || !is_new) return EINVAL;
    return sizeof(struct passed) + (c->to - c->whole) + unwritten(c) > ZMTP_STATE_BYTES ? EINVAL : 0;
}

static size_t save(const struct connection *c, unsigned char *state) {
    struct passed p;
    memset(&p, 0, sizeof p); /* also the padding */
    memcpy(p.address, c->address, sizeof p.address);
    p.has_curve = c->curve != NULL;
    p.chunks = c->chunks;
    p.knows_pong = c->knows_pong;
    p.has_heartbeats = c->has_heartbeats;
    p.ttl_ms = c->ttl_ms;
    p.unread = (uint32_t)(c->to - c->whole);
    p.unwritten = (uint32_t)unwritten(c);
    if (c->curve) curve_save(c->curve, &p.curve);
    unsigned char *at = mempcpy(state, &p, sizeof p);
    if (p.unread) at = mempcpy(at, c->in + c->whole, p.unread);
    const struct piece *piece;
    STAILQ_FOREACH(piece, &c->out.pieces, next) at = mempcpy(at, piece->data + piece->sent, piece->size - piece->sent);
    explicit_bzero(&p, sizeof p);
    return (size_t)(at - state);
}

int zmtp_detach(struct zmtp *z, const void *name, size_t name_size, unsigned char *state, size_t *size) {
    pthread_mutex_lock(&z->lock); /* a PONG after `save` would use a nonce twice */
    struct connection *c = zmtp_named(z, name, name_size);
    int error = obstacle(c), fd = -1;
    if (!error) {
        *size = save(c, state);
        fd = c->fd;
        epoll_ctl(z->epoll, EPOLL_CTL_DEL, fd, NULL);
        c->fd = -1;
        zmtp_end(z, c);
    }
    pthread_mutex_unlock(&z->lock);
    errno = error;
    return fd;
}

/* `rest`: what follows `p` in the state. Returns 0 or an errno of zmtp_attach. */
static int restore(struct zmtp *z, struct connection *c, const struct passed *p, const unsigned char *rest) {
    memcpy(c->address, p->address, sizeof c->address - 1);
    if (p->has_curve && !curve_is_allowed(z->curve, p->curve.client)) {
        zmtp_refuse_key(z, c, p->curve.client);
        return EACCES;
    }
    if (p->has_curve && !(c->curve = curve_resume(&p->curve))) return ENOMEM;
    if (p->unread && !zmtp_put_input(z, c, rest, p->unread)) return ENOMEM;
    struct iovec output = {(void *)(rest + p->unread), p->unwritten};
    if (p->unwritten && queue_add(&c->out, &output, 1, 0, false)) return ENOMEM;
    c->greeted = c->open = true;
    c->arrived = 1;
    c->chunks = p->chunks;
    c->knows_pong = p->knows_pong;
    c->has_heartbeats = p->has_heartbeats;
    c->ttl_ms = p->ttl_ms;
    zmtp_want(z, c, zmtp_has_output(c));
    zmtp_note_input(z, c); /* starts the checks of its time to live */
    zmtp_list(c, &z->heard);
    return 0;
}

static bool parse(const struct zmtp *z, const unsigned char *state, size_t size, struct passed *p) {
    if (size < sizeof *p || size > ZMTP_STATE_BYTES) return false;
    memcpy(p, state, sizeof *p);
    return (uint64_t)p->unread + p->unwritten == size - sizeof *p && *p->address && !p->has_curve == !z->curve;
}

int zmtp_attach(struct zmtp *z, int fd, const unsigned char *state, size_t size, unsigned char *name) {
    struct passed p;
    if (!parse(z, state, size, &p)) {
        close(fd);
        return EINVAL;
    }
    pthread_mutex_lock(&z->lock);
    struct connection *c = zmtp_add(z, fd);
    if (c) c->is_attached = true;
    int error = c ? restore(z, c, &p, state + sizeof p) : ENOMEM;
    if (c && error) zmtp_end(z, c);
    if (!error) memcpy(name, (uint32_t[]){c->slot, c->serial}, ZMTP_NAME_BYTES);
    zmtp_keep_limit(z);
    pthread_mutex_unlock(&z->lock);
    explicit_bzero(&p, sizeof p);
    return error;
}
