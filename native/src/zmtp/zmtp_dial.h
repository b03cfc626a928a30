/* Connections for a DEALER of zmtp.h. A thread looks names up and connects, since either may take seconds. It sleeps
 * while no connection is wanted. */
#ifndef KVORUM_ZMTP_DIAL_H
#define KVORUM_ZMTP_DIAL_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct dial;
struct zmtp_limits;

/* Begin to connect. See zmtp_dealer for the arguments. NULL with errno. */
struct dial *dial_new(const char *host, const char *port, const char *source, const struct zmtp_limits *limits);
/* End the thread. A lookup cannot be interrupted, so a thread that is in one is not waited for: it frees the rest later. */
void dial_free(struct dial *d);

/* Readable when there is a connection, or dial_closed_ports has news. */
int dial_fd(const struct dial *d);
/* Take the connection, a non-blocking socket that then belongs to the caller; or -1. */
int dial_take(struct dial *d);
/* How many attempts have found nobody listening at the TCP port since the last call. Call it after dial_take. */
uint32_t dial_closed_ports(struct dial *d);
/* The connection works: the next pause is short again. */
void dial_done(struct dial *d);
/* The connection has ended: make another. */
void dial_again(struct dial *d);

/* Copy why the last attempt failed: the name does not resolve, connect() failed, or the peer keeps closing connections
 * during their handshake. False: no attempt has failed since the last call, or a later one has succeeded. */
bool dial_failure(struct dial *d, char *reason, size_t size);
/* The owner knows why the current handshake fails, so dial_failure need not report it. */
void dial_explained(struct dial *d);

#endif
