/* Waits for all sockets of a process, and receives and sends their messages.
 *
 *   our ZeroMQ sockets (zmtp.h) ────┐            ┌── poller_take: all messages of one socket, or a good part of them
 *   libzmq's sockets ──mailbox fd───┼── poll() ──┤
 *   file descriptor ────────────────┘            └── the owner reads it
 *
 * pyzmq creates and configures libzmq's sockets. What a process does in every turn happens here, because pyzmq took
 * half of a raft process's time: zmq_poll checks every socket twice and polls twice (34 calls of poll and 38 of getpid
 * for a single put at a follower), an empty socket raises an exception, and every flag is an enumeration. A turn for a
 * single request finds none of that code in the CPU's caches.
 *
 * How to wait for a libzmq socket: its file descriptor is readable when there are commands in its mailbox, and some
 * commands say that messages have arrived. Any call on the socket processes the commands, and then the descriptor is
 * silent, though there may be messages. So before the process waits, it must ask the socket for its state after the
 * last call on it, unless that call was a receive that found nothing (`dry`). Therefore all calls on an added socket
 * must go through the poller.
 *
 * For one thread. Errors are negative, with errno. ETERM and ENOTSOCK mean that a socket is unusable. */
#ifndef KVORUM_POLLER_H
#define KVORUM_POLLER_H

#include <stddef.h>
#include <stdint.h>

#include "zmtp.h"

/* cdef: begin */

enum poller_limit {
    POLLER_MAX = 64,      /* sockets and file descriptors together: the bits of a mask */
    POLLER_MESSAGES = 128, /* taken in one call, at most */
    POLLER_PARTS = 4,     /* kept of a message; the rest is dropped, since no message of kvorum has as many */
    POLLER_BYTES = 524288, /* one call takes no further message after so many bytes */
};

struct poller;

/* Find libzmq's functions, in the library at that path or in its dependencies. Returns 0, or -1 and the name of what is
 * missing. */
int poller_load(const char *library, const char **missing);

/* NULL: no memory. */
struct poller *poller_new(void);
void poller_free(struct poller *p);

/* Returns the number of the new source, which is its bit in poller_wait's masks. EMFILE: there are POLLER_MAX
 * already. */
int poller_add_socket(struct poller *p, uintptr_t socket);
int poller_add_fd(struct poller *p, int fd);
/* Sockets of zmtp.h. A ROUTER takes over `count` file descriptors that listen. `port` NULL: `host` is a path. */
int poller_add_router(struct poller *p, const struct zmtp_limits *limits, const int *fds, int count);
int poller_add_dealer(struct poller *p, const struct zmtp_limits *limits, const char *host, const char *port,
                      const char *source);

/* See the functions of zmtp.h with these names. */
int poller_encrypt(struct poller *p, int source, const struct tls_config *config, const char *host);
int poller_curve(struct poller *p, int source, const unsigned char *secret);
int poller_allow(struct poller *p, int source, const unsigned char *keys, uint32_t count);
int poller_rekey(struct poller *p, int source, const unsigned char *secrets, uint32_t count);
void poller_disconnect_key(struct poller *p, int source, const unsigned char *key);
int poller_serve_version(struct poller *p, int source, const char *json);
int poller_advise(struct poller *p, int source, const char *text, int counted);
const void *poller_client_key(struct poller *p, int source, const char *name, size_t name_size);
uint32_t poller_connections(struct poller *p, int source);
uint64_t poller_refusals(struct poller *p, int source);
const char *poller_refusal(struct poller *p, int source);
const char *poller_address(struct poller *p, int source, const char *name, size_t name_size);
void poller_enable_chunks(struct poller *p, int source, const char *name, size_t name_size);
uint64_t poller_queued(struct poller *p, int source, const char *name, size_t name_size);
void poller_disconnect(struct poller *p, int source, const char *name, size_t name_size);
void poller_pause(struct poller *p, int source, const char *name, size_t name_size, int paused);
int poller_detach(struct poller *p, int source, const char *name, size_t name_size, unsigned char *state, size_t *size);
int poller_attach(struct poller *p, int source, int fd, const unsigned char *state, size_t size, unsigned char *name);

/* Close a socket of zmtp.h, or forget a file descriptor, which stays open. A source that is added later may get its
 * number. */
void poller_remove(struct poller *p, int source);

/* Wait until one of the sources in `which` has something, or `timeout_ms` have passed (0: only check). EINTR: a signal
 * came. Queued messages of a socket of zmtp.h are sent only while the process waits for that socket. */
int poller_wait(struct poller *p, uint64_t which, int timeout_ms, uint64_t *ready);

/* Take whole messages. Returns how many parts they have; the parts are valid until the next poller_take or poller_wait.
 * `dry`: there are no more now. */
int poller_take(struct poller *p, int source, const struct zmtp_part **parts, int *dry);
/* Whether a DEALER of zmtp.h has lost its connection since the last call. */
int poller_disconnected(struct poller *p, int source);
/* See zmtp_silence_ms. */
int poller_silence_ms(struct poller *p, int source, const char *name, size_t name_size);
/* See zmtp_closed_ports. */
uint32_t poller_closed_ports(struct poller *p, int source);

/* Send a message of a head and a body, each a part of its own; without a body if body_size is 0. A ROUTER sends it to the
 * connection `name`. Returns 0 or an errno. EAGAIN (only if not `blocking`): not now. EHOSTUNREACH: no connection has that
 * name. A message is sent as a whole or not at all. */
int poller_send(struct poller *p, int source, const char *name, size_t name_size, const char *head, size_t head_size,
                const char *body, size_t body_size, int blocking);

/* cdef: end */

/* The socket of zmtp.h with this number; NULL: the source is something else. */
struct zmtp *poller_zmtp(struct poller *p, int source);

#endif
