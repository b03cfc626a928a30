/* The edge's internals, shared by its files. edge.h describes its purpose and its bounds.
 *
 *   edge --- listeners
 *        --- connections, by id ------ session (nghttp2) ------ calls, by stream id
 *        --- timers, a heap            tls (OpenSSL)             message being assembled, answers waiting
 *        --- the batch that gathers    out: what the socket      metadata, deadline
 *        --- ready: to be written      did not take
 *
 * Lifetimes. Only edge_call_drop() frees a call, when nghttp2 reports that its stream is closed, or with its
 * connection. Only edge_reap() frees a connection, when no callback of nghttp2 is on the stack. Until then a lost
 * connection is marked `gone`, and all code leaves it alone.
 *
 * Output. Each call has a queue of pieces. nghttp2 asks for a call's bytes when the peer's windows allow it to send
 * them. They are copied once, into one buffer that all connections share, and written from there. What the socket does
 * not take moves to the connection's own `out`, and the session is asked for more only when `out` is empty. So an idle
 * connection has no buffer, and a stalled one has at most EDGE_SCRATCH_BYTES and its queued answers. */
#ifndef KVORUM_EDGE_INSIDE_H
#define KVORUM_EDGE_INSIDE_H

#include <nghttp2/nghttp2.h>
#include <openssl/ssl.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <zlib.h>

#include "edge.h"

enum {
    EDGE_READ_BYTES = 1 << 16,      /* one read of a socket */
    EDGE_READS_MAX = 4,             /* of one connection in one poll, so that all get their turn */
    EDGE_SCRATCH_BYTES = 1 << 16,   /* frames gathered for one write */
    EDGE_FRAME_BYTES_MAX = 16384 + 9,
    EDGE_ACCEPTS_MAX = 256,         /* in one poll */
    EDGE_HANDSHAKES_MAX = 4,        /* steps of TLS handshakes in one poll; each can take a millisecond or two */
    EDGE_LOOKED_AT_MAX = 1000,      /* connections, to find an idle one */
    EDGE_IDLE_MS = 1000,            /* silence after which a connection without a call is idle */
    EDGE_ADDRESSES = 4096,          /* numbers for the addresses of clients */
    EDGE_WRITES_MAX = 64,           /* of one connection in one turn */
    EDGE_LINGER_MS = 1000,          /* for a peer to read why it is closed */
    EDGE_WRITE_GRACE_MS = 250,      /* after a write's deadline, so that its client reports the timeout first */
    EDGE_NOTICE_MS = 500,           /* between the two GOAWAYs of a shutdown */
    EDGE_LISTENERS_MAX = 16,
    EDGE_METHODS_MAX = 256,         /* slots of the table, a power of two, over twice the methods that fit */
    EDGE_PATH_BYTES_MAX = 256,      /* of an unknown path that are kept */
    EDGE_ORIGIN_BYTES_MAX = 256,    /* longer origins are ignored */
    EDGE_HEADERS_MAX = 16,          /* of EDGE_RESPONSE */
    EDGE_VERSIONS_MAX = 32,         /* of clients, counted apart */
    EDGE_TEXT_BYTES_MAX = 1024,     /* of an error's text that are sent */
    EDGE_TOKEN_BYTES_MAX = 8192,
    EDGE_MORE_BYTES_MAX = 10240,    /* of headers for EDGE_REQUEST: room for a token and some more */
    EDGE_CALL_BYTES = 650,          /* approximate memory of an idle call, with nghttp2's for its stream */
    EDGE_CONNECTION_BYTES = 32 << 10,   /* more than an idle connection takes, with its session */
    EDGE_FRAMING_BYTES = 5,         /* gRPC: compressed flag, length */
    EDGE_RECORD_BYTES = 16,
    EDGE_PEER_BYTES = 64            /* for an address and a port as a text */
};

enum grpc_status {
    GRPC_CANCELLED = 1,
    GRPC_UNKNOWN = 2,
    GRPC_INVALID_ARGUMENT = 3,
    GRPC_DEADLINE_EXCEEDED = 4,
    GRPC_RESOURCE_EXHAUSTED = 8,
    GRPC_UNIMPLEMENTED = 12,
    GRPC_INTERNAL = 13,
    GRPC_UNAVAILABLE = 14
};

#define EDGE_OWNER(pointer, type, member) ((type *)((char *)(pointer) - offsetof(type, member)))

/* ---- queues: circular lists through a head. A link that is in no queue is all NULL */

struct edge_link {
    struct edge_link *next, *prev;
};

static inline void edge_list_init(struct edge_link *head) {
    head->next = head->prev = head;
}

static inline bool edge_is_empty(const struct edge_link *head) {
    return head->next == head;
}

static inline void edge_unlink(struct edge_link *link) {
    if (!link->next) return;
    link->next->prev = link->prev;
    link->prev->next = link->next;
    link->next = link->prev = NULL;
}

/* Move a link to the end of a queue. */
static inline void edge_append(struct edge_link *head, struct edge_link *link) {
    edge_unlink(link);
    *link = (struct edge_link){head, head->prev};
    head->prev->next = link;
    head->prev = link;
}

/* ---- time */

struct edge_timer {
    uint64_t at;                    /* ms */
    uint32_t index;                 /* in the heap + 1; 0: not set */
    uint8_t of;                     /* enum edge_timer_of */
};

enum edge_timer_of { EDGE_TIMER_CALL, EDGE_TIMER_CONNECTION, EDGE_TIMER_BDP, EDGE_TIMER_FLOW };

/* ---- the data of epoll's events */

enum edge_source_kind { EDGE_LISTENER, EDGE_CONNECTION, EDGE_CLOCK };

struct edge_source {
    uint8_t kind;
};

struct edge_listener {
    struct edge_source source;
    int socket;
    uint8_t tls;                    /* enum edge_tls_mode */
    bool http_only;
};

/* ---- answers */

/* Bytes that several pieces share. */
struct edge_shared {
    uint64_t serial;
    uint32_t references, length;
    uint8_t bytes[];
};

/* One queued message: its gRPC framing, a body of its own or a shared one, a suffix. */
struct edge_piece {
    struct edge_piece *next;
    struct edge_shared *shared;     /* NULL: the body follows here */
    uint32_t body, sent;            /* length of the body; how much of framing, body and suffix has been sent */
    uint32_t cost;                  /* memory that counts for its connection */
    uint8_t head, suffix;           /* lengths: head is EDGE_FRAMING_BYTES, or 0 (no gRPC) */
    uint8_t framing[EDGE_FRAMING_BYTES];
    uint8_t suffix_bytes[EDGE_SUFFIX_MAX];
    uint8_t bytes[];
};

struct edge_queue {
    struct edge_piece *first, **last;
    uint64_t bytes;                 /* not sent yet */
    uint64_t *owned;                /* the connection's */
    uint64_t *unread;               /* the connection's, for a call of EDGE_PIPE; NULL for a stream */
};

/* ---- a call */

enum edge_call_flag {
    CALL_BEGUN = 1 << 0,            /* its headers are complete */
    CALL_TOLD = 1 << 1,             /* it was reported to Python */
    CALL_PIPED = 1 << 2,            /* it, or a message of it, went into `calls`; it is in the list e->piped */
    CALL_ANSWERED = 1 << 3,         /* the response has begun */
    CALL_FINISHED = 1 << 4,         /* it has its status; no more input or answers are accepted */
    CALL_REMOTE_CLOSED = 1 << 5,
    CALL_DEFERRED = 1 << 6,         /* nghttp2 must be told when there is more to send */
    CALL_BLOCKED = 1 << 7,          /* its queue is long; it is in the list connection->blocked_calls */
    CALL_DISCARD_INPUT = 1 << 8,             /* its input is dropped */
    CALL_HAS_MESSAGE = 1 << 9,      /* the one message of a unary call is complete */
    CALL_PLAIN = 1 << 10,           /* no gRPC: EDGE_REQUEST */
    CALL_PACED = 1 << 11,           /* its method has EDGE_CALLS: it gets no window while its queue is long */
    CALL_GRPC = 1 << 12,            /* content-type says so */
    CALL_UNGRANTED = 1 << 13,       /* EDGE_GRANTED: a message has come since the last EDGE_GRANT. CALL_PACED: its queue
                                       has reached outbound_high, and has not been empty since */
    CALL_PACKED = 1 << 14,          /* its message is complete, and still compressed */
    CALL_BLOCKED_TOLD = 1 << 15     /* with CALL_BLOCKED: EDGE_BLOCKED was reported */
};

struct edge_call {
    struct edge_connection *connection;
    struct edge_call *next, *prev;  /* all calls of the connection */
    struct edge_call *also_next, *also_prev;    /* the calls that wait for apply, or the connection's blocked ones */
    int32_t stream;
    uint16_t flags;
    uint8_t method, metadata;       /* metadata: enum edge_flag */
    uint8_t shape, status;          /* status: the gRPC status it ended with, once CALL_FINISHED */
    uint8_t framing_have;
    uint8_t framing[EDGE_FRAMING_BYTES];
    char encoding[12];              /* grpc-encoding, as much of it as fits; empty: identity */
    uint8_t request;                /* enum edge_request: :method */
    uint8_t seen;                   /* enum edge_seen */
    bool bulk;                      /* its answer exceeds EDGE_BULK_BYTES */
    bool has_parent;                /* there was a valid traceparent */
    uint8_t version;                /* its client-api-version, of edge.versions */
    uint16_t bad;                   /* a header that can't be served: enum edge_bad */
    uint32_t headers;               /* size of the header list so far */
    struct edge_timer timer;        /* the deadline, or the end of assembly, if that is sooner */
    uint64_t begun;                 /* ms */
    uint64_t waits_since;           /* ms of EDGE_WAITS; 0: none */
    uint64_t deadline, assembly;    /* ms; 0: none */
    uint8_t *message;               /* being assembled */
    uint32_t have, want, room;
    struct edge_link link;          /* while it waits for window (edge_flow.c), or to be passed on (edge_dispatch.c) */
    uint32_t reserved, passed;      /* its shares of connection->reserved and edge.passed */
    uint32_t unanswered;            /* of the calls that its messages are (EDGE_CALLS) */
    uint32_t left;                  /* bytes of its answer that are to come (EDGE_PART) */
    char *path;                     /* until the headers are complete, and of EDGE_REQUEST */
    char *token, *text;             /* metadata; the error's text for the trailers */
    char *more;                     /* of EDGE_REQUEST: headers, as its extra has them */
    struct edge_span *span;         /* if EDGE_TRACED will report it */
    uint32_t path_length, token_length, text_length, more_length;
    struct edge_queue queue;
};

enum edge_request {
    REQUEST_POST = 1,
    REQUEST_GET,
    REQUEST_HEAD,
    REQUEST_PUT,
    REQUEST_DELETE,
    REQUEST_OPTIONS,
    REQUEST_OTHER
};

enum edge_seen { /* of a request's headers so far */
    SEEN_METHOD = 1 << 0,
    SEEN_SCHEME = 1 << 1,
    SEEN_PATH = 1 << 2,
    SEEN_NEEDED = SEEN_METHOD | SEEN_SCHEME | SEEN_PATH,
    SEEN_AUTHORITY = 1 << 3,
    SEEN_REGULAR = 1 << 4, /* a regular header: after it, no pseudo-header may follow */
    SEEN_RESET = 1 << 5    /* a header was invalid: RST_STREAM is being sent */
};

enum edge_bad {
    BAD_HEADERS_TOO_LARGE = 1,
    BAD_TIMEOUT = 2,
    BAD_BODY_TOO_LARGE = 3          /* of an EDGE_REQUEST */
};

/* ---- a connection */

enum edge_mode { MODE_FIRST_BYTE, MODE_HANDSHAKE, MODE_SNIFF, MODE_HTTP2, MODE_HTTP1 };

/* A budget for frames that cost the peer almost nothing: `left` refills by `rate` per second, up to `burst`. */
struct edge_budget {
    uint32_t left;
    uint64_t at;
};

/* How far edge_http2.c has counted a connection's frames. */
struct edge_frames {
    uint8_t head[9], head_used; /* the part of the next frame's header that has arrived */
    uint32_t skip;              /* bytes until that header */
    uint32_t continuations;     /* of the current header block */
    int32_t last_stream;        /* the highest that the client has begun */
};

struct edge_connection {
    struct edge_source source;
    uint8_t mode, sniffed, strikes;
    bool http_only;                 /* its listener does not serve gRPC */
    bool tls_h2;                    /* HTTP/2 was agreed on in the handshake */
    bool told;                      /* EDGE_OPENED was reported, so EDGE_CLOSED must be, too */
    bool ready;                     /* in the edge's list */
    bool more;                      /* has more to write, but lets others have their turn */
    bool closing, lingering, gone;  /* closes when everything is written; waits for the peer's end; lost */
    bool paused, ended;             /* not read: Python has paused it; the peer has sent its end */
    bool held, dismissed;           /* by edge_set_mode(): nothing has been sent yet; the first GOAWAY has been */
    bool peer_left, shut;           /* GOAWAY was received; our last was sent */
    bool tls_wants_write;           /* TLS must write before it can read */
    bool ping_reset;                /* we sent HEADERS or DATA since the last PING */
    bool blocked;                   /* HTTP/1: EDGE_BLOCKED was reported */
    bool idle;                      /* HTTP/1: nothing has come since the gateway said EDGE_IDLE */
    uint16_t passed;                /* HTTP/1: EDGE_BYTES reported, modulo 65536 */
    bool known;                     /* a call with a token has proved that its client has a user */
    bool unidentified;              /* its certificate names a user, and EDGE_IDENTIFY has not said which one */
    uint16_t user;                  /* the status of its records in `calls` */
    uint16_t reason;
    uint16_t address;               /* address_of(socket) */
    uint32_t id, interest;          /* interest: what epoll watches for */
    int socket;
    struct edge *edge;
    struct edge_connection *hash_next, *next, *prev, *ready_next, *gone_next;
    SSL *tls;
    struct edge_link handshake;     /* in the edge's queue `handshakes` */
    char tls_peer[EDGE_PEER_BYTES]; /* its address, which the system forgets when the client closes the connection */
    nghttp2_session *session;
    struct edge_call *calls;
    struct edge_call *blocked_calls;
    uint32_t call_count;
    struct edge_frames frames;
    struct edge_timer timer;
    uint64_t heard, asked, ping_at; /* ms: last read; our PING, nothing read since, or 0; the peer's last PING */
    struct edge_timer bdp_timer;    /* set while a PING of grpc-go waits for its answer (edge_http2.c) */
    uint64_t bdp_bytes;             /* sent since the last such answer */
    struct edge_budget resets, noise;
    uint64_t inbound, outbound;     /* bytes held: unfinished messages, and answers that are not sent */
    uint64_t owned;                 /* memory of those answers; a shared payload counts once per connection */
    uint64_t last_shared;           /* serial of the shared payload that was counted last */
    uint8_t *out;                   /* what the socket did not take */
    uint32_t out_at, out_size;
    struct edge_queue queue;        /* HTTP/1: bytes to write */
    uint64_t unread, unread_told;   /* see EDGE_UNREAD: now, and as last reported */
    bool withheld_told;
    /* flow control, of HTTP/2 alone */
    bool released;                  /* a message has left since the last edge_flow_turn() */
    uint32_t window;                /* the last SETTINGS_INITIAL_WINDOW_SIZE that was submitted */
    uint64_t reserved;              /* sizes of the messages that were given window for all of their bytes */
    uint64_t resumed_at, favoured_at;   /* ms; 0: never throttled, not favoured */
    uint64_t favoured_inbound;      /* `inbound` at favoured_at */
    struct edge_link waiting;       /* calls that wait for a reservation */
    struct edge_link due, throttled;    /* in the edge's queues of these names */
    struct edge_link held_calls, turn;  /* calls that wait to be passed on; in the edge's queue `held` */
    uint64_t passed_bytes;          /* its share of edge.passed */
};

/* ---- TLS */

struct edge_tls {
    struct tls_files files;
    char refusal[256];              /* edge_tls_refusal() */
};

struct edge_bytes {
    uint8_t *bytes;
    size_t size, room;
};

struct edge {
    struct edge_config config;
    int epoll, clock, spare;        /* spare: a descriptor to close when there are no more */
    struct edge_source clock_source;
    uint64_t now, armed;            /* ms; armed: when the timer descriptor fires, 0: never */
    struct edge_listener listeners[EDGE_LISTENERS_MAX];
    uint32_t listener_count;
    struct edge_connection **table, *ready, *gone;
    struct edge_connection *connections, *oldest;   /* a list from the newest, or the one that was looked at last when
                                                       all places were taken, to the oldest */
    uint32_t leaving;               /* connections that are lost and not freed yet */
    uint32_t places[EDGE_ADDRESSES];    /* how many of the others each address has */
    bool knows;                     /* there has been a known connection, so there are users */
    uint32_t table_size, last_id;
    struct edge_call *piped;
    uint32_t piped_count;
    struct edge_link handshakes;    /* connections whose TLS handshake can continue */
    struct edge_link due;           /* connections that edge_flow_turn() must look at */
    struct edge_link throttled;     /* connections that are not read */
    struct edge_link held;          /* connections whose calls wait for `passed` to fall */
    uint64_t passed;                /* large requests without a response */
    uint64_t streamed;              /* memory of the unsent messages of streams */
    uint32_t favoured, favour_step; /* connections: now; added by the last tick */
    uint64_t favoured_bytes;        /* read from them since the last tick */
    struct edge_timer flow_timer;
    struct edge_timer **heap;
    uint32_t heap_count, heap_room;
    struct edge_bytes calls, bytes;
    struct edge_event *events;
    size_t event_count, event_room;
    uint32_t call_count;
    uint8_t *read_buffer, *scratch;
    size_t scratch_used;
    bool evicting;                  /* a connection was closed to free memory, and is not freed yet */
    uint64_t serial;                /* of the last shared payload */
    int trace_per_million;          /* edge_trace() */
    int mode;                       /* enum edge_port_mode */
    bool draining, failed;          /* failed: an event was lost for lack of memory; final */
    uint64_t drain_at;
    struct {
        char *path;
        uint32_t length;
        uint8_t number, shape;
    } methods[EDGE_METHODS_MAX];
    struct edge_method_stats tallies[256];      /* by method. 0 is for requests that aren't gRPC or have a wrong path */
    bool known[256];
    struct {
        char text[EDGE_VERSION_BYTES_MAX];
        uint32_t length;
        uint64_t started[256];      /* by method */
    } versions[EDGE_VERSIONS_MAX];
    uint32_t version_count;
    nghttp2_session_callbacks *callbacks;
    nghttp2_option *option;
    nghttp2_mem memory;
    struct edge_tls tls;
    z_stream inflater;              /* its state is NULL until the first compressed message */
    struct edge_stats stats;
};

/* ---- edge_util.c: counted memory, timers, text, the batch */

void *edge_alloc(struct edge *e, size_t size);                 /* NULL: no memory */
void *edge_realloc(struct edge *e, void *old, size_t size);
void edge_release(struct edge *e, void *memory);
void edge_memory(struct edge *e);                              /* fills e->memory for nghttp2 */
uint64_t edge_milliseconds(void);
uint64_t edge_nanoseconds(void);                               /* since 1970 */
int edge_timer_set(struct edge *e, struct edge_timer *t, uint64_t at);  /* 0, or -1: no memory */
void edge_timer_stop(struct edge *e, struct edge_timer *t);
struct edge_timer *edge_timer_due(struct edge *e);             /* stops and returns the next timer that is due; NULL:
                                                                  none */
void edge_clock_set(struct edge *e, bool now);                 /* set the timer descriptor to the next timer, or to
                                                                  now */
bool edge_spend(struct edge *e, struct edge_budget *b, uint32_t burst, uint32_t rate, uint32_t cost);
bool edge_utf8(const uint8_t *text, size_t length);            /* whether it is valid (RFC 3629): the shortest form, no
                                                                  surrogates, up to U+10FFFF */

/* Append an event. false: no memory; the edge has then failed, and edge_poll() says so. */
bool edge_event(struct edge *e, uint64_t call, uint8_t kind, uint8_t method, uint16_t status, uint64_t deadline,
                const void *payload, size_t length, const void *extra, size_t extra_length);
bool edge_call_record(const struct edge_call *c);              /* append its message to `calls` */
bool edge_batch_full(const struct edge *e);

/* Requests and responses up to this size never wait for larger ones. */
static inline uint64_t edge_small(const struct edge *e) {
    return 4 * (uint64_t)e->config.stream_window_min;
}

static inline uint64_t edge_memory_max(const struct edge *e) {
    return e->config.memory_max + e->stats.connections * EDGE_CONNECTION_BYTES;
}

static inline uint64_t edge_call_id(const struct edge_call *c) {
    return (uint64_t)c->connection->id << 32 | (uint32_t)c->stream;
}

/* Whether the call was passed on and has no status yet. If it ends now, EDGE_CANCELLED must report that. */
static inline bool edge_call_is_pending(const struct edge_call *c) {
    return c->flags & (CALL_TOLD | CALL_PIPED) && !(c->flags & CALL_FINISHED);
}

static inline bool edge_call_may_apply(const struct edge_call *c) {
    return c->shape & EDGE_MUTATES && edge_call_is_pending(c);
}

static inline uint64_t edge_connection_id(const struct edge_connection *k) {
    return (uint64_t)k->id << 32;
}

/* ---- edge_conn.c */

void edge_accept(struct edge *e, struct edge_listener *l);
int edge_connect(struct edge *e, int socket, int tls, bool http_only); /* 0, or -1: the socket is closed */
struct edge_connection *edge_connection_find(const struct edge *e, uint32_t id);    /* NULL: none, or it is lost */
void edge_connection_peer(const struct edge_connection *k, char text[EDGE_PEER_BYTES]);   /* "10.0.0.1:5000"; "" for a
                                                                                              Unix socket */
void edge_connection_io(struct edge_connection *k, uint32_t events);
void edge_handshakes(struct edge *e);                          /* continue the first few of the queue */
void edge_connection_timer(struct edge_connection *k);
void edge_connection_drain(struct edge_connection *k);
void edge_connection_release(struct edge_connection *k);       /* serve a connection that was held */
void edge_connection_follow_mode(struct edge_connection *k);
void edge_connection_close(struct edge_connection *k, int reason);                 /* when everything is written */
void edge_connection_await_reader(struct edge_connection *k);  /* a closing HTTP/1 connection: restart the time in which
                                                                  its client must take more of the response */
void edge_lose(struct edge_connection *k, int reason);         /* at once; edge_reap() frees it */
void edge_know(struct edge_connection *k);                     /* its client has a user */
void edge_interest(struct edge_connection *k);                 /* tell epoll which events it waits for */
void edge_reap(struct edge *e);

/* ---- edge_write.c */

void edge_ready(struct edge_connection *k);                    /* it has something to write */
void edge_flush(struct edge *e);                               /* write for all connections that are ready */
void edge_connection_write(struct edge_connection *k, const uint8_t *bytes, uint32_t size);     /* HTTP/1 */
void edge_evict(struct edge *e);      /* if too much memory is used, close the connection that holds most */
/* Whether unfinished messages of k may take so much more. If all take too much, the connection with the most is closed,
 * and false means that it would be k. */
bool edge_may_hold(struct edge_connection *k, uint64_t added);
void edge_drop(struct edge_connection *k);                     /* close it to free its memory */
bool edge_is_long(const struct edge *e, uint64_t queued);      /* whether a stream with so many unsent bytes is blocked */
void edge_count_outbound(struct edge_connection *k, uint64_t added);

/* ---- edge_http2.c */

int edge_http2_setup(struct edge *e);
void edge_http2_begin(struct edge_connection *k);
void edge_http2_input(struct edge_connection *k, const uint8_t *bytes, size_t size);
void edge_http2_goaway(struct edge_connection *k, uint32_t code, const char *text, int reason);
void edge_http2_fill(struct edge_connection *k);               /* frames into the scratch buffer */
void edge_http2_drop(struct edge_connection *k);               /* ends the session and its calls */
void edge_http2_answer_bdp(struct edge_connection *k);
void edge_http2_ping(struct edge_connection *k);
void edge_http2_shutdown(struct edge_connection *k, bool last);
bool edge_http2_over(const struct edge_connection *k);        /* the session has ended, GOAWAY included */
bool edge_http2_choked(const struct edge_connection *k);      /* too many of our frames wait for the socket */

/* ---- edge_grpc.c: the input of a call */

struct edge_call *edge_call_new(struct edge_connection *k, int32_t stream);
void edge_call_begun(struct edge_call *c);
void edge_call_data(struct edge_call *c, const uint8_t *data, size_t size);
void edge_call_half_closed(struct edge_call *c);
void edge_call_timer(struct edge_call *c);
void edge_call_set_timer(struct edge_call *c);
bool edge_call_expired(const struct edge_call *c);
void edge_call_tell(struct edge_call *c, uint8_t kind, const void *payload, size_t length);   /* its first event */
bool edge_call_unpack(struct edge_call *c);                    /* if it is CALL_PACKED; false: the call was refused */
void edge_call_drop_token(struct edge_call *c);
void edge_call_drop_request(struct edge_call *c);              /* message and token */
void edge_call_list(struct edge_call *c, struct edge_call **list, uint16_t flag);     /* add it to a list and set the
                                                                                         flag */
void edge_call_unlist(struct edge_call *c, struct edge_call **list, uint16_t flag);   /* remove it from the list, if
                                                                                         the flag is set */
void edge_call_drop(struct edge_call *c, uint32_t error_code); /* free it, after its stream was closed */
void edge_call_hold(struct edge_call *c, int64_t bytes);       /* count more, or less, memory for it */
void edge_call_tally(struct edge_call *c, uint16_t status);    /* count its end */
bool edge_call_grow(struct edge_call *c, uint32_t more, uint32_t want);   /* make room in its message; false: the
                                                                             call was refused */
bool edge_method_add(struct edge *e, const struct edge_method *m);

/* ---- edge_headers.c */

void edge_call_header(struct edge_call *c, const uint8_t *name, size_t name_length, const uint8_t *value,
                      size_t value_length);
void edge_call_trace(struct edge_call *c, const uint8_t *parent);      /* begin its span */

/* ---- edge_flow.c */

void edge_flow_begin(struct edge_connection *k);               /* with its session */
void edge_flow_end(struct edge_connection *k);                 /* after its calls were dropped */
size_t edge_flow_read_size(struct edge_connection *k);         /* of the next read; 0: it is throttled now */
void edge_flow_received(struct edge_call *c);                  /* after each DATA frame */
void edge_flow_grant(struct edge_call *c);
void edge_flow_release(struct edge_call *c);                   /* its message has left: it waits in no queue any more */
uint64_t edge_flow_assembly_end(const struct edge_call *c);    /* ms; restarts when the edge has held the client back */
void edge_flow_wake(struct edge_connection *k);                /* something of it may go on in the next turn */
bool edge_flow_is_due(const struct edge *e);
void edge_flow_turn(struct edge *e);
void edge_flow_tick(struct edge *e);

/* ---- edge_dispatch.c */

void edge_dispatch(struct edge_call *c);                       /* a complete unary call: pass it on, now or later */
bool edge_dispatch_fits(const struct edge_call *c);
bool edge_dispatch_is_due(const struct edge *e);               /* edge_dispatch_held() has something to do */
void edge_dispatch_held(struct edge *e);
void edge_dispatch_finished(struct edge_call *c);              /* it has its status, or is about to be freed */

/* ---- edge_gzip.c */

bool edge_gzip_unpack(struct edge_call *c);                    /* uncompress its message; false: the call was refused */
void edge_gzip_free(struct edge *e);

/* ---- edge_answer.c: the output of a call */

void edge_answer_message(struct edge_call *c, const uint8_t *payload, uint32_t length, struct edge_shared *shared,
                         const uint8_t *suffix, uint8_t suffix_length);
void edge_answer_end(struct edge_call *c, uint16_t status, const char *text, size_t length);
void edge_answer_call(struct edge_call *c, uint16_t status, const uint8_t *payload, uint32_t length);
void edge_answer_maybe_end(struct edge_call *c);
void edge_answer_http(struct edge_call *c, uint16_t status, const uint8_t *payload, size_t length, bool more);
void edge_answer_headers(struct edge_call *c);
void edge_answer_part(struct edge_call *c, const uint8_t *payload, uint32_t length, bool first);
void edge_answer_reset(struct edge_call *c, uint32_t code);
void edge_answer_refuse(struct edge_call *c, uint16_t http, uint16_t status, const char *format, ...)
    __attribute__((format(printf, 4, 5)));
void edge_answer_stopped(struct edge_connection *k);           /* end the writes that may be applied, for a shutdown */
void edge_answer_written(struct edge_connection *k);           /* report which calls are blocked now, and which no more */
ssize_t edge_answer_read(nghttp2_session *session, int32_t stream, uint8_t *buffer, size_t length, uint32_t *flags,
                         nghttp2_data_source *source, void *user);
/* Queue a piece of `body`, or of a shared payload; `charged`: it counts for its connection. Returns its cost; 0: no
 * memory. */
uint32_t edge_queue_add(struct edge *e, struct edge_queue *q, const uint8_t *framing, const uint8_t *body,
                        uint32_t length, struct edge_shared *shared, bool charged, const uint8_t *suffix,
                        uint8_t suffix_length);
void edge_queue_copy(struct edge *e, struct edge_queue *q, uint8_t *to, size_t size);
void edge_queue_drop(struct edge *e, struct edge_queue *q);
struct edge_shared *edge_shared_new(struct edge *e, const uint8_t *bytes, size_t size);
void edge_shared_let(struct edge *e, struct edge_shared *s);

/* ---- edge_tls.c */

bool edge_tls_begin(struct edge_connection *k);
int edge_tls_handshake(struct edge_connection *k);             /* 1: done, 0: not yet, -1: failed */
int64_t edge_tls_read(struct edge_connection *k, uint8_t *bytes, size_t size);    /* like recv(): 0 for the end, -1 +
                                                                                     errno */
int64_t edge_tls_write(struct edge_connection *k, const uint8_t *bytes, size_t size);
bool edge_tls_user(const struct edge_connection *k, uint8_t name[EDGE_USER_BYTES_MAX], size_t *length);
void edge_tls_end(struct edge_connection *k);
void edge_tls_free(struct edge *e);

#endif
