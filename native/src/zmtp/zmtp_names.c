/* See zmtp_names.h. */
#define _GNU_SOURCE
#include "zmtp_names.h"

#include <arpa/inet.h>
#include <arpa/nameser.h>
#include <resolv.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static const char BLANKS[] = " \t\r\n";

struct search {
    int family;
    unsigned char bytes[16];
    const char *zone; /* "%eth0", or "" */
    name_test *test;
    const void *context;
    bool is_known, is_accepted;
};

/* Fill in the address of a zeroed search. Its zone points into `text`. */
static bool parse(const char *text, struct search *s) {
    char bare[INET6_ADDRSTRLEN] = "";
    size_t size = strcspn(text, "%");
    if (size >= sizeof bare) return false;
    memcpy(bare, text, size);
    s->zone = text + size;
    s->family = strchr(bare, ':') ? AF_INET6 : AF_INET;
    return inet_pton(s->family, bare, s->bytes) == 1;
}

/* This also rejects a label with a dot in it, which dn_expand() escapes. It would otherwise pass for a subdomain. */
static bool is_host_name(const char *name) {
    static const char allowed[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_";
    for (const char *label = name;; label++) {
        size_t size = strspn(label, allowed);
        if (!size || size > NS_MAXLABEL || label[0] == '-' || label[size - 1] == '-') return false;
        label += size;
        if (*label != '.') return !*label;
    }
}

static void offer(struct search *s, char *name) {
    size_t size = strlen(name);
    if (size && name[size - 1] == '.') name[size - 1] = 0;
    s->is_known = true;
    s->is_accepted = s->is_accepted || (is_host_name(name) && s->test(s->context, name));
}

static void search_hosts(struct search *s) {
    FILE *file = fopen("/etc/hosts", "re");
    if (!file) return;
    char *line = NULL, *rest;
    for (size_t capacity = 0; getline(&line, &capacity, file) >= 0;) {
        line[strcspn(line, "#")] = 0;
        struct search entry = {0};
        char *word = strtok_r(line, BLANKS, &rest);
        if (!word || !parse(word, &entry) || entry.family != s->family) continue;
        if (memcmp(entry.bytes, s->bytes, sizeof s->bytes) || strcmp(entry.zone, s->zone)) continue;
        while ((word = strtok_r(NULL, BLANKS, &rest))) offer(s, word);
    }
    free(line);
    fclose(file);
}

/* The name that has the PTR records of the address (RFC 1035 3.5, RFC 3596 2.5). */
static void reverse_name(const struct search *s, char name[NS_MAXDNAME]) {
    const unsigned char *b = s->bytes;
    if (s->family == AF_INET) {
        sprintf(name, "%d.%d.%d.%d.in-addr.arpa", b[3], b[2], b[1], b[0]);
        return;
    }
    for (int i = 15; i >= 0; i--) name += sprintf(name, "%x.%x.", b[i] & 15u, (unsigned)b[i] >> 4);
    strcpy(name, "ip6.arpa");
}

/* res_query() has a state for each thread, and repeats a truncated query over TCP. The owner of a record is not
 * compared, because a CNAME can lead to it (RFC 2317). */
static void search_dns(struct search *s) {
    unsigned char *response = malloc(NS_MAXMSG);
    if (!response) return;
    char name[NS_MAXDNAME];
    reverse_name(s, name);
    int size = res_query(name, ns_c_in, ns_t_ptr, response, NS_MAXMSG);
    ns_msg message;
    ns_rr record;
    if (size > 0 && size <= NS_MAXMSG && !ns_initparse(response, size, &message))
        for (int i = 0; i < ns_msg_count(message, ns_s_an) && !ns_parserr(&message, ns_s_an, i, &record); i++)
            if (ns_rr_type(record) == ns_t_ptr &&
                dn_expand(response, response + size, ns_rr_rdata(record), name, sizeof name) > 0)
                offer(s, name);
    free(response);
}

/* The position of each source in the line "hosts:", from 1; or 0 if it is not used. */
struct order {
    int hosts, dns;
};

/* As in Go, another service (such as systemd's `resolve`) stands for DNS if `dns` is not listed. */
static struct order parse_order(char *services) {
    struct order order = {0};
    int position = 0, other = 0;
    bool in_brackets = false;
    char *rest;
    for (char *word = strtok_r(services, BLANKS, &rest); word; word = strtok_r(NULL, BLANKS, &rest)) {
        if (in_brackets || *word == '[') {
            in_brackets = !strchr(word, ']');
            continue;
        }
        int *source = !strcmp(word, "files") ? &order.hosts : !strcmp(word, "dns") ? &order.dns : &other;
        if (!*source) *source = ++position;
    }
    if (!order.dns) order.dns = other;
    return order;
}

static struct order read_order(void) {
    struct order order = {0};
    FILE *file = fopen("/etc/nsswitch.conf", "re");
    if (file) {
        char *line = NULL;
        for (size_t capacity = 0; getline(&line, &capacity, file) >= 0;) {
            line[strcspn(line, "#")] = 0;
            int services = 0;
            if (sscanf(line, " hosts :%n", &services) != EOF && services) order = parse_order(line + services);
        }
        free(line);
        fclose(file);
    }
    return order.hosts || order.dns ? order : (struct order){.hosts = 1, .dns = 2};
}

bool address_has_name(const char *address, name_test *test, const void *context) {
    struct search s = {.test = test, .context = context};
    if (!parse(address, &s)) return false;
    struct order order = read_order();
    if (order.hosts && order.hosts < order.dns) search_hosts(&s);
    if (order.dns && !s.is_known) search_dns(&s);
    if (order.hosts > order.dns && !s.is_known) search_hosts(&s);
    return s.is_accepted;
}
