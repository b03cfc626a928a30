/* The edge: the server for programs that speak gRPC or HTTP/1.1. One epoll loop, driven by one caller.
 *
 *     clients              edge (C)                                    gateway (Python)
 *    --HTTP/2--> session, streams, gRPC framing --+--> calls:  a wire batch, passed on unread --> apply
 *    --HTTP/1--> bytes as they come --------------+--> events: an array of fixed records      --> its own handlers
 *    <---------- frames, flow control, trailers <----- edge_deliver(): a wire batch           <-- answers
 *                                                 +--- edge_fan_out(): one payload, many streams
 *
 * All parts of kvorum speak wire batches (kvorum/wire.py): records of u32 length, u8 method, u8 kind, u16 status, u64
 * id, payload. A call's id is connection << 32 | stream. An id is not used again while an answer to its first call
 * could still come, and an answer to a call that has ended is dropped. A connection's id is that with stream 0.
 *
 * Most calls are one message each way. Calls without metadata, of methods with EDGE_PIPE in the table, are gathered
 * into one batch that can go to the apply process as it is, and its answers can come back as they are. They cost Python
 * nothing per call. Everything else is an event of 32 bytes.
 *
 * Bounds. The edge reads only while its caller is in edge_poll(), and one call gathers at most batch_bytes and
 * batch_records, so what Python doesn't take stays in the sockets. The edge holds unfinished messages (inbound_*,
 * assembly_ms) and answers that a slow reader has not taken (outbound_*). Flow control slows clients down
 * before they reach these limits (edge_flow.c, edge_dispatch.c, EDGE_UNREAD). When a call or a connection exceeds one
 * all the same, it ends with a status that says so, and all others are still served. When memory_max is exceeded, the
 * connection that holds most is closed. Frames that cost the peer almost nothing (PING, SETTINGS, RST_STREAM, empty
 * frames, CONTINUATION) count against a budget.
 *
 * Resends. A write (EDGE_MUTATES) that was passed on may be applied whatever happens to its call. So it never ends in a
 * way that makes a client library send it again (tests/gateway/test_resends.py has their rules):
 *
 *   event                          other calls                 a write that was passed on
 *   its deadline passes            DEADLINE_EXCEEDED           UNAVAILABLE "etcdserver: request timed out"
 *   an error within its response   RST_STREAM REFUSED_STREAM   RST_STREAM INTERNAL_ERROR
 *   a shutdown's grace time ends   the connection closes       UNAVAILABLE "etcdserver: server stopped"
 *
 * With EDGE_RETRIED, UNAVAILABLE becomes UNKNOWN with the same text, unless the text says that nothing was done. No call
 * behind the last stream of a GOAWAY is passed on, and none whose deadline has passed. No deadline is reported early.
 *
 * For one thread. Only edge_poll() blocks, if it is given a timeout. Files: edge.c (the functions below), edge_conn.c
 * (sockets and connections), edge_write.c, edge_tls.c, edge_http2.c (sessions), edge_grpc.c (calls and messages),
 * edge_headers.c, edge_flow.c, edge_dispatch.c, edge_gzip.c, edge_answer.c, edge_json.c, edge_util.c (memory, time,
 * the batch). */
#ifndef KVORUM_EDGE_H
#define KVORUM_EDGE_H

#include <stddef.h>
#include <stdint.h>

#include "tls_files.h"

/* cdef: begin */

enum edge_shape {
    EDGE_UNARY = 0,                   /* one message in: EDGE_CALL; one answer, or many (a server stream) */
    EDGE_PIPE = 1,                    /* the same, in the batch `calls` if it has no metadata and there is room */
    EDGE_STREAM = 2,                  /* messages in as they come: EDGE_BEGUN, EDGE_MESSAGE, EDGE_HALF_CLOSED */
    EDGE_GRANTED = 4,                 /* with EDGE_STREAM: only EDGE_GRANT returns the peer's window */
    EDGE_CALLS = 8,                   /* with EDGE_STREAM: each message is a call with the stream's id, in the batch
                                         `calls` if there is room, and each EDGE_REPLY is a message. The stream ends
                                         when its client has ended it and all calls are answered, or with the first
                                         error. A call with metadata is an ordinary stream instead. Either gets no
                                         further window while outbound_high of its answers are unread */
    EDGE_PROVES = 16,                 /* an answer without an error proves that the call's token was good, if auth is on */
    EDGE_MUTATES = 32,                /* a write, which must be applied at most once: see "Resends" above */
    EDGE_RETRIED = 64                 /* with EDGE_MUTATES: client libraries resend it after UNAVAILABLE */
};

enum edge_event_kind {
    EDGE_OPENED = 1,                  /* a connection; status: enum edge_protocol; method: enum edge_security; payload
                                         "address:port", extra: the user with EDGE_TLS_USER */
    EDGE_CLOSED = 2,                  /* the connection is closed, and EDGE_CANCELLED was reported before for each of
                                         its calls; status: enum edge_reason */
    EDGE_CALL = 3,                    /* method, deadline, status: enum edge_flag; payload: the message; extra: token */
    EDGE_BEGUN = 4,                   /* the same without a message */
    EDGE_MESSAGE = 5,                 /* payload: the message */
    EDGE_HALF_CLOSED = 6,             /* the client sends no more messages, or bytes */
    EDGE_CANCELLED = 7,               /* the call has ended; status: 1 by the client or with its connection, 4 by its
                                         deadline (a write: 14), 13 because its client broke a rule, 8 by a limit; for a
                                         stream of EDGE_CALLS the status that ended it. Also reported for a call in `calls`,
                                         in its batch or a later one. Not reported after the last answer */
    EDGE_UNKNOWN = 8,                 /* a call of a path that is not in the table; payload: the path. The caller
                                         answers it */
    EDGE_BLOCKED = 9,                 /* call or HTTP/1 connection: too much is queued, deliver no more for now */
    EDGE_WRITABLE = 10,               /* the queue has room again */
    EDGE_BYTES = 11,                  /* of an HTTP/1 connection */
    EDGE_REQUEST = 12,                /* HTTP/2 but not gRPC (curl, TLS): payload: body; extra: "METHOD path", then,
                                         each after a NUL, names and values of the headers that the gateway uses:
                                         authorization, origin, grpc-timeout and some of grpc-metadata-* */
    EDGE_TRACED = 13,                 /* a call that edge_trace() chose has ended; method; status: gRPC's; payload:
                                         struct edge_span */
    EDGE_UNREAD = 14                  /* a connection; payload: the memory of its unsent responses to EDGE_PIPE, u64.
                                         Reported when that has changed by outbound_high, or has become 0. Bit 63 says
                                         that only the streams' windows hold them back; its changes are reported too */
};

enum edge_protocol { EDGE_HTTP2 = 2, EDGE_HTTP1 = 1 };

enum edge_security {
    EDGE_PLAIN = 0,
    EDGE_TLS = 1,
    EDGE_TLS_USER = 2                 /* the client's certificate names its user (tls_config.names_users): the common
                                         name in UTF-8, or "" if it has none, or one that no user can have */
};

enum { EDGE_USER_BYTES_MAX = 1024 };  /* a longer name is none */

enum edge_flag {
    EDGE_HAS_LEADER = 1,              /* metadata hasleader: true */
    EDGE_TOKEN = 2,                   /* extra is the value of token */
    EDGE_AUTHORIZATION = 4,           /* extra is the value of authorization, and there was no token */
    EDGE_BAD_VERSION = 8,             /* metadata client-api-version that isn't UTF-8 */
    EDGE_PROXIED = 16                 /* metadata grpcgateway-accept: a JSON gateway calls for somebody else, so its
                                         certificate doesn't name the user */
};

enum { EDGE_TRACEPARENT_BYTES = 55 };

struct edge_span {
    uint64_t begun, ended;            /* nanoseconds since 1970 */
    char parent[56];                  /* the call's traceparent (W3C Trace Context), or "" */
};

enum edge_reason {
    EDGE_BY_PEER = 1,
    EDGE_BY_US = 2,                   /* EDGE_CLOSE, or drained */
    EDGE_BAD_PROTOCOL = 3,
    EDGE_TOO_MUCH = 4,                /* a flood, or answers that the client doesn't read */
    EDGE_TOO_LATE = 5                 /* a timeout of the connection: silence, draining */
};

struct edge_event {
    uint64_t call;
    uint64_t deadline;                /* milliseconds of CLOCK_MONOTONIC; 0: none */
    uint32_t at, length, extra;       /* bytes[at : at+length] is the payload, the next `extra` bytes the extra */
    uint8_t kind, method;
    uint16_t status;
};

/* Kinds of records for edge_deliver(). Those below 16 are wire.Kind's. */
enum edge_answer {
    EDGE_REPLY = 1,                   /* status 0: the one message and the end; else the error's code and text */
    EDGE_SEND = 3,                    /* one message of many */
    EDGE_END = 4,                     /* the end of many: status, text */
    EDGE_DROP = 9,                    /* close a connection at once, because it holds too much */
    EDGE_PART = 10,                   /* a part of the one message, which ends with its last byte. The first part has
                                         status 1 and begins with the length of the message, u32 */
    EDGE_HEADERS = 16,                /* send the response headers now, before there is a message */
    EDGE_RESET = 17,                  /* RST_STREAM with error code `status` */
    EDGE_GRANT = 18,                  /* all messages so far are processed: the peer may send as many again */
    EDGE_WRITE = 19,                  /* bytes to an HTTP/1 connection */
    EDGE_CLOSE = 20,                  /* close a connection when everything written has been sent */
    EDGE_PAUSE = 21,                  /* read no more from an HTTP/1 connection */
    EDGE_RESUME = 22,
    EDGE_RESPONSE = 23,               /* answers EDGE_REQUEST; status: HTTP's; payload: content type, NUL, body. Behind
                                         the content type may be more headers, "\nname: value" each */
    EDGE_RESPONSE_BEGUN = 24,         /* the same, but more of the body follows: EDGE_SEND, EDGE_END */
    EDGE_IDENTIFY = 25,               /* of a connection with EDGE_TLS_USER: `status` is that of its records in `calls`
                                         from now on. Before, and again after status 0, all its calls are events */
    EDGE_IDLE = 26,                   /* an HTTP/1 connection waits for a request, and may be closed for another one. Ignored
                                         if more came than `status` EDGE_BYTES, counted modulo 65536 */
    EDGE_WAITS = 27                   /* the call waits for other clients from now on: see edge_method_stats */
};

enum { EDGE_SUFFIX_MAX = 16 };

enum { EDGE_VERSION_BYTES_MAX = 32 }; /* a longer client-api-version counts as "other" */

struct edge_method {
    const char *path;                 /* "/service/method" */
    uint8_t number;                   /* not 0 */
    uint8_t shape;
};

/* Bounds: bytes, milliseconds, counts. Only keepalive_ms (no keep-alive) may be 0. */
struct edge_config {
    uint32_t connections_max;         /* above it, an idle one is closed for a new one, or a stranger's: see make_room */
    uint32_t streams_max;             /* at once, per connection */
    uint32_t message_max;             /* a message from a client */
    uint32_t header_list_max;         /* names, values and 32 for each, as HTTP/2 counts */
    uint32_t continuations_max;       /* frames of one header block after the first */
    uint32_t stream_window, connection_window;
    uint32_t stream_window_min;       /* of the streams of a connection that holds much; four times this is "small" */
    uint64_t passed_max;              /* requests of EDGE_PIPE that are not small and have no answer: more of them wait */
    uint64_t inbound_connection_max, inbound_max;      /* unfinished messages, and tokens of calls that aren't
                                                          complete: per connection, and in all */
    uint32_t outbound_high;           /* of one call, and not taken by its client: above it EDGE_BLOCKED, below half of
                                         it EDGE_WRITABLE. It is lower while outbound_max is short */
    uint64_t outbound_connection_high;                 /* the same for all calls of a connection together;
                                                          EDGE_WRITABLE below half of it, or when the call's own
                                                          queue is empty */
    uint64_t outbound_max;            /* the same for the streams of all connections together */
    uint64_t memory_max;              /* memory in all, beyond 32 KiB for each connection: above it the connection that
                                         holds most is closed, and none is accepted */
    uint32_t reset_burst, reset_rate; /* calls that a client may reset: at once, and more per second */
    uint32_t noise_burst, noise_rate; /* frames without content: at once, and more per second */
    uint32_t ping_min_ms, ping_strikes_max;            /* etcd's --grpc-keepalive-min-time */
    uint32_t bdp_ping_ms;                              /* the longest wait of a PING that sizes grpc-go's window */
    uint32_t handshake_ms;            /* from accept() to a finished handshake and the HTTP/2 preface */
    uint32_t keepalive_ms, keepalive_timeout_ms;       /* etcd's --grpc-keepalive-interval and -timeout */
    uint32_t assembly_ms;             /* from the first byte of a message to its last; and the longest pause of a
                                         client in the last response of an HTTP/1 connection */
    uint32_t batch_bytes, batch_records;               /* one edge_poll() stops reading above either; `calls` exceeds
                                                          batch_bytes by at most one record */
};

struct edge_stats {
    uint64_t connections, accepted, refused, streams, calls;   /* now; ever; refused because of a limit; now; ever */
    uint64_t bytes_in, bytes_out, messages_in, messages_out;
    uint64_t payload_in, payload_out;          /* bytes of the messages, uncompressed and without framing */
    uint64_t memory, inbound, outbound;        /* held in all (without OpenSSL's), of it unfinished messages, and
                                                  answers */
    uint64_t dropped;                          /* connections that were closed to free their memory */
    uint64_t resets, floods, timeouts, handshake_failures;
    uint64_t tls_loads, tls_load_failures;     /* how often the TLS files were read, and how often changed files were
                                                  unusable */
    uint64_t tls_refusals;                     /* handshakes that failed because of what one side said, not because the
                                                  connection broke: edge_tls_refusal() */
    /* How often a limit turned a client away: those of edge_config by their names, the process's file descriptors, and
     * the budgets for frames. streams_max counts when it is reached, because clients then hold their calls back. */
    uint64_t over_connections_max, over_streams_max, over_inbound_connection_max, over_inbound_max;
    uint64_t over_memory_max, over_assembly_ms, over_descriptors, over_frame_budget;
};

struct edge;

/* Returns NULL with errno: EINVAL (the table, or a bound of 0), ENOMEM, or the kernel's. The table is copied. */
struct edge *edge_new(const struct edge_config *config, const struct edge_method *methods, size_t count);

/* Close everything at once. */
void edge_free(struct edge *e);

/* The argument `tls` of the next three functions. */
enum edge_tls_mode {
    EDGE_TLS_NEVER = 0,
    EDGE_TLS_ALWAYS = 1,
    EDGE_TLS_OPTIONAL = 2             /* TLS if the client's first byte begins a handshake. Any other connection is
                                         EDGE_PLAIN, as on a listener without TLS */
};

/* Accept connections from a non-blocking socket that listens. The edge owns the socket from now on, and closes it also
 * if this fails: -1 with errno. With `http_only`, every gRPC call on these connections is refused. */
int edge_listen_on(struct edge *e, int socket, int tls, int http_only);

/* Take over a connected stream socket, as if it had been accepted. Returns 0, or -1 after closing the socket. */
int edge_adopt(struct edge *e, int socket, int tls);

/* Read the TLS files, for new connections. They are read again when they have changed (tls_files.h). The config is
 * copied. Returns 0; or -1 with the reason in edge_tls_error(), and nothing has changed. */
int edge_tls(struct edge *e, const struct tls_config *config);
const char *edge_tls_error(const struct edge *e);

/* The address of the last client with which there was no TLS, and why: "10.0.0.1:5000: certificate has expired". */
const char *edge_tls_refusal(const struct edge *e);

/* Write the JSON of the adjacent records of one protobuf field that begin at data[*at] and hold KeyValues, with commas
 * between them. Stops at `end`, at a record that is unusual, and at one whose text might not fit into `room` bytes.
 * Advances *at, and returns the length of the text. */
uint32_t edge_json_key_values(const uint8_t *data, size_t *at, size_t end, char *text, uint32_t room);

/* A descriptor for the caller's poller: readable when edge_poll() has something to do, also when a timer is due. */
int edge_fileno(const struct edge *e);

/* Everything that has arrived since edge_clear(). Valid until the next call of any function here. */
struct edge_batch {
    const uint8_t *calls;             /* wire records of kind 0 (CALL) */
    size_t calls_size;
    const struct edge_event *events;
    size_t event_count;
    const uint8_t *bytes;             /* the events' offsets are into these bytes */
    size_t bytes_size;
    uint32_t call_count;
    uint32_t waiting;                 /* calls without an answer yet, earlier ones included; a stream of EDGE_CALLS
                                         counts as one */
};

/* Wait up to timeout_ms (-1: for ever) if nothing has been gathered yet, then do everything there is to do. Returns 0,
 * or -1 with errno: EINTR means that nothing happened; after any other error the edge is unusable. */
int edge_poll(struct edge *e, int timeout_ms, struct edge_batch *batch);
void edge_clear(struct edge *e);

/* Carry out the records of a batch, then write what can be written. The records are copied. Returns how many records
 * found their call. Returns -1 with EINVAL if the batch is not a sequence of whole records of the kinds above; the
 * records before the wrong one have been carried out. */
int64_t edge_deliver(struct edge *e, const uint8_t *batch, size_t size);

/* Send one message to each of `count` streams: the payload, then the stream's own suffix, suffixes[ends[i-1] :
 * ends[i]], of at most EDGE_SUFFIX_MAX bytes. The payload is copied once. Returns how many streams were found, or -1
 * with EINVAL or ENOMEM. With `more` the message is only queued, and shares its write with that of the next call, which
 * the caller must make at once. */
int64_t edge_fan_out(struct edge *e, const uint8_t *payload, size_t size, const uint64_t *calls, const uint32_t *ends,
                     size_t count, const uint8_t *suffixes, size_t suffixes_size, int more);

/* Answer all calls of these methods that have no answer with an error, when the process that would answer them has
 * ended: those that went into `calls`, and those with one message that were events. Other streams are left to the caller.
 * Returns how many there were. */
int64_t edge_fail(struct edge *e, const uint8_t *methods, size_t count, int status, const char *text);

/* Stop listening, tell every client to reconnect elsewhere (GOAWAY), and close each connection with its last call, or
 * after `grace_ms`. The caller ends the streams. Returns how many connections are left; go on calling edge_poll(). */
uint64_t edge_drain(struct edge *e, int grace_ms);

/* How the edge treats clients. In all modes but the first, each HTTP/2 connection gets a GOAWAY and ends with its last
 * call, so no call fails. The caller ends the streams, and decides about HTTP/1.1. */
enum edge_port_mode {
    EDGE_SERVE,
    EDGE_HOLD,      /* a new connection gets no SETTINGS, for which gRPC clients wait, until it sends a request */
    EDGE_REFUSE,    /* a new connection is closed without SETTINGS, unless it promptly sends a request that is not gRPC */
    EDGE_SHUT       /* like EDGE_REFUSE, and the TCP ports do not listen */
};

/* Returns 0, or -1 with EADDRINUSE if another program has taken a port while it was shut. Then free the edge. */
int edge_set_mode(struct edge *e, int mode);

/* Report calls with EDGE_TRACED from now on: those that their client records, as the flag in their traceparent says, and
 * of each million calls without a traceparent so many, chosen at random. -1, as at first: none. */
void edge_trace(struct edge *e, int per_million);

void edge_stats(const struct edge *e, struct edge_stats *stats);

enum { EDGE_BULK_BYTES = 1 << 20 };

/* Of one method since the start. All numbers only rise.
 *
 * A call that its client abandons counts as CANCELLED, or as DEADLINE_EXCEEDED if that happens at its deadline. After
 * EDGE_WAITS, the call's clock stands still, and its deadline counts as CANCELLED. A call whose one answer exceeds
 * EDGE_BULK_BYTES is not timed. A unary request above message_max counts as INVALID_ARGUMENT. */
struct edge_method_stats {
    uint64_t started, received, sent; /* calls that began; messages of clients, and to them */
    uint64_t ended[17];               /* calls, by their gRPC status */
    uint64_t lasted[12];              /* timed calls: each by the first bound of edge_bounds_ms that it did not exceed;
                                         the last number is for longer ones */
    uint64_t lasted_ms;               /* their sum. The clock ticks in milliseconds, so only a sum is exact */
};

/* The buckets that Prometheus's libraries use for durations. */
extern const uint16_t edge_bounds_ms[11];

/* Returns 0, or -1 if there is no such method. */
int edge_method_stats(const struct edge *e, int method, struct edge_method_stats *stats);

/* How many calls of each method began with the metadata client-api-version `text`, of which `length` bytes count.
 * Versions are numbered from 0 in the order in which they were first seen. 0 is "unknown", for calls that name none; 1
 * is "other", for too long versions, and for new ones when the table is full. Returns 0, or -1 if there is no such
 * version. */
int edge_version_stats(const struct edge *e, int version, char text[32], uint32_t *length, uint64_t started[256]);

/* cdef: end */

#endif
