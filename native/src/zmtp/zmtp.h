/* ZeroMQ sockets without a thread: ROUTERs that listen and DEALERs that connect, over ZMTP 3.1
 * (rfc.zeromq.org/spec/37). A peer may speak 3.0, which lacks the heartbeats (zmtp_heartbeat.c).
 *
 *   libzmq   send ─▶ I/O thread ─▶ kernel ─▶ I/O thread ─▶ process      wakes three threads
 *   here     send ───────────────▶ kernel ───────────────▶ process      wakes one
 *
 * With few requests in flight, waking threads is most of the cost of a hop between processes: a round trip takes 165 us
 * over libzmq's ipc and 70 us over these sockets (two virtual CPUs). Any ZeroMQ program can be the peer. Other socket
 * types, CURVE for DEALERs, and names chosen by peers are missing, because a node doesn't need them.
 *
 * The owner's thread moves all messages, when it waits (zmtp_serve) and when it sends. Sending never blocks: what the
 * kernel doesn't take is queued, and leaves only when the owner waits again.
 *
 *   bytes ──zmtp_serve──▶ a buffer for each connection ──zmtp_take──▶ parts that point into it
 *
 * A connection is not read while the owner has not taken its complete messages; TCP then slows the peer down. Memory is
 * allocated for received bytes, never for announced ones.
 *
 * With zmtp_encrypt, all this goes through TLS (zmtp_tls.h); with zmtp_curve, clients need a key (zmtp_curve.h). */
#ifndef KVORUM_ZMTP_H
#define KVORUM_ZMTP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "tls_files.h"

/* cdef: begin */

enum zmtp_numbers {
    ZMTP_NAME_BYTES = 8,        /* a ROUTER's name for a connection; never used again for another */
    ZMTP_HANDSHAKE_MS = 5000,   /* a connection that has not finished its handshake by then is closed */
    ZMTP_CONNECT_MS = 1000,
    ZMTP_DEAD_MS = 20000,       /* a peer that acknowledges nothing for so long is considered dead */
    ZMTP_CHUNK_BYTES = 32768,   /* a quarter of a second at 1 Mbit/s; see zmtp_enable_chunks */
    ZMTP_STATE_BYTES = 8192,    /* see zmtp_detach */
};

struct zmtp_part {
    const void *data;
    uint64_t size;
    uint64_t last; /* whether it is the last part of its message */
};

struct zmtp_limits {
    uint64_t message_max; /* bytes of a received message; a peer that sends a larger one is disconnected. 0: no limit */
    uint32_t queue_max;   /* messages queued for one peer; a ROUTER's queue is also full at 16 MiB. 0: no limit */
    uint32_t connections_max; /* ROUTER: open ones that are not local; 0: no limit. One more ends the one that has sent nothing
                                 for longest. Those that have never sent a message may take only a quarter of the places.
                                 Half as many more, 16 to 512, may be in their handshake */
    uint32_t plain_listeners; /* ROUTER: so many of its first listeners have no TLS, in spite of zmtp_encrypt */
    uint32_t pongs_while_busy; /* keep the peers' heartbeats alive while the owner computes (zmtp_heartbeat.c) */
    uint32_t retry_ms;    /* DEALER: the first pause between attempts to connect; it doubles ... */
    uint32_t retry_ms_max; /* ... up to this */
    uint32_t queue_offline; /* DEALER: queue messages while there is no connection, instead of refusing them */
    uint32_t discard_input;    /* DEALER: drop received messages */
    uint32_t notify_disconnect; /* DEALER: a lost connection counts as something to report */
    uint32_t notify_closed_port; /* DEALER: so does an attempt to connect that finds nobody listening at the TCP port */
    uint32_t silence_ms_max; /* DEALER: send PINGs, and reconnect if the peer sends nothing for so long. 0: neither */
    uint32_t ttl_ms; /* DEALER: the time to live in those PINGs, after which the peer ends a silent connection. 0: none */
    uint32_t notify_open; /* DEALER: zmtp_serve reports once that a connection has opened */
    uint32_t round_trip_ms; /* extends ZMTP_CONNECT_MS to this time, and ZMTP_HANDSHAKE_MS and ZMTP_DEAD_MS to four times it */
};

/* cdef: end */

struct zmtp;

/* Create a ROUTER. NULL with errno. */
struct zmtp *zmtp_router(const struct zmtp_limits *limits);
/* Listen on `fd`, a socket that listens; it then belongs to `z`. Returns 0; or -1 with errno, and `fd` still belongs to
 * the caller. */
int zmtp_listen(struct zmtp *z, int fd);

/* Create a DEALER, which connects to a host and a port, or to a path if `port` is NULL, and reconnects when the
 * connection is lost. `source` is the IP address that it connects from, if possible; NULL: any. NULL with errno. */
struct zmtp *zmtp_dealer(const struct zmtp_limits *limits, const char *host, const char *port, const char *source);
void zmtp_free(struct zmtp *z);

/* Encrypt all connections; call it before the first zmtp_serve. A DEALER accepts only a certificate for `host`; of a ROUTER
 * it is NULL. The config is copied. Returns 0, or -1 with errno. */
int zmtp_encrypt(struct zmtp *z, const struct tls_config *config, const char *host);
/* Let in only clients with CURVE, by a ROUTER's secret key, but over local sockets everybody. Call it before the first
 * zmtp_serve; then zmtp_allow names the public keys of the clients. Keys have 32 bytes. Both return 0, or -1 with errno.
 * ENOSYS: libsodium is missing. */
int zmtp_curve(struct zmtp *z, const unsigned char *secret);
int zmtp_allow(struct zmtp *z, const unsigned char *keys, uint32_t count);
/* Replace the secret key of zmtp_curve by one or two; a client may use either. Open connections stay. Returns 0, or -1
 * for another count. */
int zmtp_rekey(struct zmtp *z, const unsigned char *secrets, uint32_t count);
/* Like zmtp_disconnect, for all connections of the client with this public key. */
void zmtp_disconnect_key(struct zmtp *z, const unsigned char *key);
/* Tell the clients without CURVE why they are refused, instead of ending their handshake: the first call or stream of
 * such a client fails with PERMISSION_DENIED and this text (kvorum/wire.py). Its connection never opens, so the owner sees
 * none of its messages, and it ends like any unfinished handshake. `counted`: it also counts as a refusal. The text is
 * copied. Returns 0, or -1 with errno. */
int zmtp_advise(struct zmtp *z, const char *text, bool counted);
/* Let a ROUTER respond to HTTP's GET /version with this short text, as etcd's peer port does, behind the same TLS. Its
 * greeting then waits for the caller's first byte. The text is copied. Returns 0, or -1 with errno. */
int zmtp_serve_version(struct zmtp *z, const char *json);
/* The public key of the connection `name`. NULL: it is gone, or has none. */
const void *zmtp_client_key(const struct zmtp *z, const void *name, size_t name_size);
/* How many connections a ROUTER has, with those whose handshake is unfinished. Open local ones don't count. */
uint32_t zmtp_connections(const struct zmtp *z);
/* How many connections were refused for a reason that zmtp_refusal tells. */
uint64_t zmtp_refusals(const struct zmtp *z);
/* Why there was no connection with a peer, or why changed TLS files are not used, if that is new since the last call;
 * else NULL. Valid until the next zmtp_serve. */
const char *zmtp_refusal(struct zmtp *z);

/* The peer's address at the connection `name` of a ROUTER: an IP address, or "" if the connection is local. NULL: there is no
 * such connection. */
const char *zmtp_address(const struct zmtp *z, const void *name, size_t name_size);

/* Readable when zmtp_serve has something to do. */
int zmtp_fd(const struct zmtp *z);
/* Milliseconds until zmtp_serve has something to do though its descriptor is not readable; -1: never. */
int zmtp_timeout_ms(const struct zmtp *z);

/* Read, write, accept. Releases the messages that were taken before. True if zmtp_has_something, and once when a
 * queue of a ROUTER that has refused a message is empty again. */
bool zmtp_serve(struct zmtp *z);
bool zmtp_has_messages(const struct zmtp *z);
/* There are messages; or, with notify_disconnect, a connection was lost; or zmtp_closed_ports has news. */
bool zmtp_has_something(const struct zmtp *z);
/* Whether a DEALER has lost its connection since the last call. All messages that it received were taken before. */
bool zmtp_disconnected(struct zmtp *z);
/* For how long nothing has arrived on the connection of a DEALER with silence_ms_max, or on the connection `name` of a
 * ROUTER, whose peer has set a time to live. 0 on other connections. -1: there is no such open connection. */
int zmtp_silence_ms(const struct zmtp *z, const void *name, size_t name_size);
/* With notify_closed_port: how many attempts to connect have found nobody listening since the last call. */
uint32_t zmtp_closed_ports(struct zmtp *z);

/* Take the next message: its parts, of which the first `room` are kept. A ROUTER puts the connection's name before
 * them. They are valid until the next zmtp_serve. Returns how many; 0: there is no message. */
int zmtp_take(struct zmtp *z, struct zmtp_part *parts, int room);

/* Send a message of a head and a body, each a part of its own; without a body if body_size is 0. A ROUTER sends it to the
 * connection `name`. The kernel reads both where they are: only what it doesn't take now is copied. Returns 0 or an errno:
 * EAGAIN (the queue is full, or a DEALER has no connection), EHOSTUNREACH (there is no such connection), ENOMEM. */
int zmtp_send(struct zmtp *z, const void *name, size_t name_size, const void *head, size_t head_size, const void *body,
              size_t body_size);

/* From now on, send messages of more than ZMTP_CHUNK_BYTES to this connection of a ROUTER in chunk records; see
 * zmtp_borrows. A local connection is fast, and gets none: so a gateway's client cannot enable them for the gateway. */
void zmtp_enable_chunks(struct zmtp *z, const void *name, size_t name_size);

/* The bytes that wait to be written to this connection of a ROUTER; 0 if it is gone. If a client's queue has
 * any, the owner is woken when it is empty, as after EAGAIN. */
uint64_t zmtp_queued(struct zmtp *z, const void *name, size_t name_size);
/* End this connection of a ROUTER, and drop what waits to be written to it. */
void zmtp_disconnect(struct zmtp *z, const void *name, size_t name_size);
/* While a connection of a ROUTER is paused, zmtp_take skips it. Its descriptor can stay readable, so the owner must not
 * expect to sleep meanwhile. */
void zmtp_pause(struct zmtp *z, const void *name, size_t name_size, bool paused);

/* Take a connection out of a ROUTER without ending it, so that another ROUTER can go on with it. The owner must have taken
 * its first message, and no other may have arrived. Parts that were taken from it become invalid. `state` has room for
 * ZMTP_STATE_BYTES, and gets `size` bytes, among them CURVE's session key: attach it once at most.
 *
 * Returns the descriptor, which then belongs to the caller; or -1 with errno, and nothing has changed. EHOSTUNREACH: the
 * connection is gone or ending. EINVAL: it is local, has TLS or further messages, or its state does not fit. */
int zmtp_detach(struct zmtp *z, const void *name, size_t name_size, unsigned char *state, size_t *size);
/* Go on with a detached connection, which gets a new `name` of ZMTP_NAME_BYTES. It counts towards connections_max, so
 * another may end, and parts that were taken become invalid. `fd` belongs to `z`, also after an error. Returns 0 or an
 * errno: EACCES (its key is not allowed here), EINVAL (not a state, or only one of the ROUTERs has CURVE), ENOMEM. */
int zmtp_attach(struct zmtp *z, int fd, const unsigned char *state, size_t size, unsigned char *name);

/* A message that stays valid and unchanged until `release(owner)` is called. */
struct zmtp_loan {
    const void *data;
    size_t size;
    void (*release)(void *owner);
    void *owner;
};

/* Whether a message of one part must be sent with zmtp_lend now: it needs chunks, or follows one that does. */
bool zmtp_borrows(const struct zmtp *z, const void *name, size_t name_size, size_t size);
/* Like zmtp_send, with the same limits, but without a copy. The loan is released exactly once, also after an error. */
int zmtp_lend(struct zmtp *z, const void *name, size_t name_size, const struct zmtp_loan *loan);

#endif
