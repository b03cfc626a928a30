/* What the files of a socket share. zmtp.h describes it to others.
 *
 *   zmtp.c            the socket: accepting, connecting, when to do what
 *   zmtp_handshake.c  from a new connection to an open one: TLS, greeting, CURVE, READY
 *   zmtp_http.c       responds to a caller that speaks HTTP instead
 *   zmtp_read.c       finds messages in what arrives, and gives them to the owner
 *   zmtp_write.c      sends messages, and queues what the kernel does not take
 *   zmtp_chunks.c     sends large messages in chunks
 *   zmtp_heartbeat.c  PING and PONG, and the end of silent peers
 *   zmtp_passing.c    moves a connection to another ROUTER */
#ifndef KVORUM_ZMTP_INSIDE_H
#define KVORUM_ZMTP_INSIDE_H

#include <netinet/in.h>
#include <openssl/ssl.h>
#include <pthread.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>
#include <sys/uio.h>

#include "zmtp.h"
#include "zmtp_curve.h"
#include "zmtp_queue.h"
#include "zmtp_tls.h"

enum { LISTENING_MAX = 16 };
#define ZMTP_UNLIMITED (UINT64_MAX >> 1)
enum { MORE = 1, LONG = 2, COMMAND = 4 }; /* the flags of a frame */
enum { SEALED_COMMAND = 2 };              /* inside CURVE, where MORE is the same */
enum kind { CONNECTION, LISTENING, DIALLED, ORIGIN }; /* the upper half of an epoll event's data */

/* Connections, of which the first has sent nothing for longest. */
struct list {
    TAILQ_HEAD(, connection) all;
    uint32_t count;
};

/* Borrowed messages that wait behind a connection's queue. */
struct backlog {
    STAILQ_HEAD(, batch) batches;
    uint32_t count;
    size_t bytes;
};

struct connection {
    int fd;
    uint32_t slot, serial; /* its name */
    bool greeted, open, writable_wanted;
    bool owes_greeting; /* it may speak HTTP */
    bool is_attached;  /* see zmtp_attach; another process may still have a descriptor of it */
    bool room_wanted;  /* its full queue has refused a message */
    bool write_failed; /* nothing more is sent */
    bool refused;  /* nothing more is read */
    int64_t since; /* when its handshake began */
    SSL *tls;      /* NULL: not encrypted */
    bool plain;    /* accepted at a listener without TLS, although the ROUTER has others with it */
    bool secure;   /* the TLS handshake is done, and the peer's address is checked */
    int origin;    /* the pipe with the result of that check; -1: none */
    struct curve *curve; /* NULL: no CURVE */
    bool keyless, advised; /* it needs CURVE and has none, so it never opens; it has got the advice (zmtp_advise) */
    char address[INET6_ADDRSTRLEN]; /* of the peer; empty: it is local */
    struct list *list; /* the socket's `handshaking` until it is open, then `silent` until it has sent a message, then `heard`;
                          NULL if it is open and local */
    TAILQ_ENTRY(connection) place;

    unsigned char *in; /* from..whole: complete messages; whole..scanned..to: the beginning of another */
    size_t size, from, whole, scanned, to;
    uint64_t message_bytes; /* of the frames in whole..scanned */
    uint32_t messages;
    uint64_t arrived; /* messages since it was opened */
    TAILQ_ENTRY(connection) ready;    /* while messages > 0 */
    STAILQ_ENTRY(connection) emptied; /* until the next zmtp_serve */
    bool is_emptied;
    bool paused; /* see zmtp_pause */

    struct queue out;
    bool chunks; /* see zmtp_enable_chunks */
    struct backlog backlog;

    bool knows_pong;            /* it has announced ZMTP 3.1 or later, or has sent a PING, or it gets PINGs */
    bool has_heartbeats;        /* it has sent a PING or asked for chunks, or it gets PINGs */
    bool has_received, has_sent; /* since the last check of heartbeats */
    bool is_unanswered;         /* it had sent something by that check, and has got nothing since */
    uint32_t ttl_ms, silent_ms; /* ttl_ms: of its last PING, or a DEALER's silence_ms_max; 0: no limit */
};

/* The thread that sends PONGs while the owner is busy. */
struct stand_in {
    bool runs;
    pthread_t thread;
    pthread_cond_t stop;
    clockid_t owner_clock; /* the CPU time of the owner's thread */
};

struct zmtp {
    pthread_mutex_t lock; /* held by the stand-in, and by the owner while it serves or sends */
    struct stand_in stand_in;
    struct zmtp_limits limits;
    int epoll;
    int listening[LISTENING_MAX], listening_count;
    int64_t accept_paused_until; /* 0: not paused */
    int64_t heartbeats_at;       /* the next check; 0: none is needed */
    int64_t checked_at;          /* the last check */
    struct connection **slots;
    uint32_t slots_count, vacant, serial; /* vacant: no slot before it is free */
    struct list handshaking, silent, heard;
    TAILQ_HEAD(, connection) ready; /* the first has waited longest */
    uint64_t input_bytes; /* of the connections' buffers */
    STAILQ_HEAD(, connection) emptied;
    unsigned char *spare; /* a buffer of READ_BYTES */

    struct dial *dial;       /* of a DEALER; NULL: this is a ROUTER */
    struct connection *peer; /* of a DEALER, once it is open */
    struct queue waiting;    /* messages of a DEALER with queue_offline, while it has no peer */
    bool broken;
    uint32_t closed_ports; /* see zmtp_closed_ports */

    struct zmtp_tls *tls; /* NULL: connections are not encrypted */
    struct curve_keys *curve; /* NULL: clients need none */
    char *advice;             /* for clients without CURVE; NULL: their handshake fails */
    bool advice_is_counted;
    char *version; /* see zmtp_serve_version; NULL: no HTTP */
    uint64_t refusals;
    bool refused;         /* there is a new `refusal` */
    char refusal[ZMTP_REASON_BYTES + INET6_ADDRSTRLEN + 2];
};

/* zmtp.c */
int64_t zmtp_milliseconds(void);
/* Keep why there is no connection with a peer, for zmtp_refusal. */
void zmtp_refuse(struct zmtp *z, const struct connection *c, const char *reason);
/* A new connection, in no list. NULL: no memory, and `fd` is closed. */
struct connection *zmtp_add(struct zmtp *z, int fd);
void zmtp_end(struct zmtp *z, struct connection *c);
/* End connections until there are no more than connections_max. */
void zmtp_keep_limit(struct zmtp *z);
/* Put the connection at the end of another list, or of the same; NULL: of none. */
void zmtp_list(struct connection *c, struct list *list);

/* zmtp_handshake.c */
void zmtp_begin_handshake(struct zmtp *z, struct connection *c);
/* Go on with the TLS handshake. ZMTP's begins when it is done. */
void zmtp_secure(struct zmtp *z, struct connection *c);
/* The peer's address may have been checked. */
void zmtp_take_origin(struct zmtp *z, struct connection *c);
/* Read the peer's greeting, if it is complete. False: the connection must end. */
bool zmtp_greet(struct zmtp *z, struct connection *c);
/* Handle a command of a connection that is not open. False: it must end. */
bool zmtp_shake(struct zmtp *z, struct connection *c, unsigned char *body, size_t size);
/* Handle a message of a keyless connection. */
void zmtp_send_advice(struct zmtp *z, struct connection *c, const unsigned char *batch, size_t size);
/* Keep that this client key is not allowed. */
void zmtp_refuse_key(struct zmtp *z, const struct connection *c, const unsigned char *key);
/* Keep why TLS has just failed. */
void zmtp_refuse_tls(struct zmtp *z, const struct connection *c);

/* zmtp_http.c */
/* Respond to the request, if its head is complete. False: the connection must end. */
bool zmtp_read_http(struct zmtp *z, struct connection *c);

/* zmtp_read.c */
void zmtp_read(struct zmtp *z, struct connection *c);
/* Give a connection without input the beginning of a frame, at most ZMTP_STATE_BYTES. False: no memory. */
bool zmtp_put_input(struct zmtp *z, struct connection *c, const unsigned char *data, size_t size);
void zmtp_release_input(struct zmtp *z, struct connection *c);
void zmtp_release_taken(struct zmtp *z);

/* zmtp_chunks.c */
/* Send some more of the backlog, if the queue is empty. */
void zmtp_push_backlog(struct zmtp *z, struct connection *c);
void zmtp_clear_backlog(struct connection *c);

/* zmtp_heartbeat.c */
/* The connection of a DEALER has opened. */
void zmtp_begin_pings(struct zmtp *z, struct connection *c);
/* Bytes have arrived, whether or not they are read now. */
void zmtp_note_input(struct zmtp *z, struct connection *c);
/* Handle a command of an open connection, if it is a PING. */
void zmtp_answer_ping(struct zmtp *z, struct connection *c, const unsigned char *body, size_t size);
void zmtp_check_heartbeats(struct zmtp *z);
void zmtp_stop_stand_in(struct zmtp *z);

/* zmtp_write.c */
/* Returns the size of the head. */
int zmtp_frame_head(unsigned char head[9], size_t size, int flags);
/* Whether something waits for the socket to become writable. */
bool zmtp_has_output(const struct connection *c);
/* Whether a ROUTER must refuse another message for this connection. If so, zmtp_serve reports when there is room. */
bool zmtp_is_full(const struct zmtp *z, struct connection *c);
void zmtp_want(struct zmtp *z, struct connection *c, bool writable);
/* Shut the socket down. The next read ends the connection, after its messages are taken. */
void zmtp_stop_writing(struct connection *c);
/* Write as much of the queue as the kernel takes; zmtp_flush also goes on with the backlog. */
void zmtp_write_queue(struct connection *c);
void zmtp_flush(struct zmtp *z, struct connection *c);
/* Send everything, now or later, after what is queued. Returns 0 or an errno. */
int zmtp_push(struct zmtp *z, struct connection *c, struct iovec *parts, int count, bool ends_message);
/* Encrypt frames and send them, as one message or command. `flags`: of the last. */
int zmtp_push_sealed(struct zmtp *z, struct connection *c, const struct iovec *frames, int count, int flags);
/* The open connection of a ROUTER with this name, or NULL. */
struct connection *zmtp_named(const struct zmtp *z, const void *name, size_t name_size);

#endif
