/* GET /version at a ROUTER's port; see zmtp_serve_version.
 *
 * The connection never opens, so the owner sees nothing of it, and the limits of a handshake apply to it. It gets one
 * response, which is far smaller than the kernel's empty send buffer, and is then closed. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "zmtp_inside.h"

enum { HEAD_BYTES_MAX = 8192 }; /* of a request */
static const char text_type[] = "text/plain; charset=utf-8";

int zmtp_serve_version(struct zmtp *z, const char *json) {
    char *copy = strdup(json);
    if (!copy) return -1;
    free(z->version);
    z->version = copy;
    return 0;
}

static void respond(struct zmtp *z, struct connection *c, const char *status, const char *type, const char *body,
                    bool with_body) {
    char head[256];
    int size = snprintf(head, sizeof head,
                        "HTTP/1.1 %s\r\nAllow: GET\r\nContent-Type: %s\r\nContent-Length: %zu\r\nConnection: close\r\n\r\n",
                        status, type, strlen(body));
    struct iovec parts[] = {{head, (size_t)size}, {(void *)body, strlen(body)}};
    if (!zmtp_push(z, c, parts, with_body ? 2 : 1, false) && c->tls) SSL_shutdown(c->tls);
}

static bool begins(const char *text, size_t size, const char *prefix) {
    return size >= strlen(prefix) && !memcmp(text, prefix, strlen(prefix));
}

bool zmtp_read_http(struct zmtp *z, struct connection *c) {
    const char *request = (const char *)c->in + c->from;
    size_t size = c->to - c->from < HEAD_BYTES_MAX ? c->to - c->from : HEAD_BYTES_MAX, method = 0;
    while (method < size && request[method] >= 'A' && request[method] <= 'Z') method++;
    if (method < size && request[method] != ' ') return false;
    /* Closing with unread input would reset the connection, so the response waits for the whole head. */
    if (!memmem(request, size, "\n\r\n", 3) && !memmem(request, size, "\n\n", 2)) return size < HEAD_BYTES_MAX;
    const char *target = request + method + 1;
    size_t rest = size - method - 1;
    for (; begins(target, rest, "//"); rest--) target++; /* from a peer URL with a trailing slash */
    bool with_body = !begins(request, size, "HEAD ");
    if (!begins(target, rest, "/version ") && !begins(target, rest, "/version?"))
        respond(z, c, "404 Not Found", text_type, "404 page not found\n", with_body);
    else if (!begins(request, size, "GET "))
        respond(z, c, "405 Method Not Allowed", text_type, "Method Not Allowed\n", with_body);
    else
        respond(z, c, "200 OK", "application/json", z->version, true);
    return false;
}
