/* See tls_constraints.h. */
#include "tls_constraints.h"

#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>

#define DIGITS "0123456789"
#define LETTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
#define ALPHANUMERIC DIGITS LETTERS

/* ---- texts */

/* Bytes of a certificate. They may contain a NUL. */
struct text {
    const unsigned char *at;
    size_t size;
};

static struct text text_of(const GENERAL_NAME *name) {
    const ASN1_STRING *value = GENERAL_NAME_get0_value(name, NULL);
    size_t size = (size_t)ASN1_STRING_length(value);
    return (struct text){size ? ASN1_STRING_get0_data(value) : (const unsigned char *)"", size};
}

static struct text after(struct text text, size_t count) {
    return (struct text){text.at + count, text.size - count};
}

static bool begins_with(struct text text, char first) {
    return text.size && text.at[0] == first;
}

static bool is_among(unsigned char one, const char *set) {
    return one && strchr(set, one);
}

static bool is_ascii(struct text text) {
    for (size_t i = 0; i < text.size; i++)
        if (text.at[i] > 127) return false;
    return true;
}

static bool is_address(int family, struct text text) {
    char copy[INET6_ADDRSTRLEN] = "";
    struct in6_addr parsed;
    if (text.size >= sizeof copy) return false;
    memcpy(copy, text.at, text.size);
    return inet_pton(family, copy, &parsed) == 1;
}

/* ---- domains */

/* Empty, or labels of visible ASCII characters with one dot between them. */
static bool is_domain(struct text text) {
    unsigned char previous = '.';
    for (size_t i = 0; i < text.size; i++) {
        if (text.at[i] <= ' ' || text.at[i] > '~' || (text.at[i] == '.' && previous == '.')) return false;
        previous = text.at[i];
    }
    return !text.size || previous != '.';
}

static bool is_domain_constraint(struct text text) {
    return is_domain(text.size > 1 && begins_with(text, '.') ? after(text, 1) : text);
}

static unsigned char lower(unsigned char one) {
    return one >= 'A' && one <= 'Z' ? (unsigned char)(one - 'A' + 'a') : one;
}

static bool same_domain(struct text a, struct text b) {
    if (a.size != b.size) return false;
    for (size_t i = 0; i < a.size; i++)
        if (lower(a.at[i]) != lower(b.at[i])) return false;
    return true;
}

/* From the first dot on; empty if there is none. */
static struct text parent(struct text domain) {
    const unsigned char *dot = memchr(domain.at, '.', domain.size);
    return after(domain, dot ? (size_t)(dot - domain.at) : domain.size);
}

static bool covers_domain(struct text constraint, struct text domain, bool excludes) {
    if (!constraint.size) return true;
    if (excludes && begins_with(domain, '*') && parent(domain).size && same_domain(parent(domain), parent(constraint)))
        return true;
    if (domain.size < constraint.size) return false;
    size_t start = domain.size - constraint.size;
    bool is_at_label = !start || begins_with(constraint, '.') || domain.at[start - 1] == '.';
    return is_at_label && same_domain(after(domain, start), constraint);
}

/* ---- mail addresses */

struct mailbox {
    struct text local; /* without its quotes, but with its backslashes */
    struct text domain;
};

/* Remove the first character of a local part, with its backslash if it has one, and return it. */
static unsigned char take_character(struct text *local) {
    size_t size = begins_with(*local, '\\') && local->size > 1 ? 2 : 1;
    unsigned char one = local->at[size - 1];
    *local = after(*local, size);
    return one;
}

/* An address of RFC 2821. False: it is malformed. */
static bool parse_mailbox(struct text text, struct mailbox *mailbox) {
    bool is_quoted = begins_with(text, '"');
    struct text local = after(text, is_quoted);
    struct text rest = local;
    unsigned char previous = '.';
    while (rest.size && !begins_with(rest, is_quoted ? '"' : '@')) {
        bool is_escaped = begins_with(rest, '\\');
        unsigned char one = take_character(&rest);
        if (is_quoted && (!one || one == '\n' || one == '\r' || (one == '\t' && !is_escaped))) return false;
        if (!is_quoted && !is_escaped && !is_among(one, ALPHANUMERIC "!#$%&'*+-/=?^_`{|}~.")) return false;
        if (!is_quoted && one == '.' && previous == '.') return false;
        previous = one;
    }
    local.size -= rest.size;
    if (!rest.size || (!is_quoted && previous == '.')) return false;
    rest = after(rest, is_quoted);
    if (!begins_with(rest, '@')) return false;
    *mailbox = (struct mailbox){local, after(rest, 1)};
    return is_domain(mailbox->domain);
}

static bool same_mailbox(struct mailbox a, struct mailbox b) {
    while (a.local.size && b.local.size)
        if (take_character(&a.local) != take_character(&b.local)) return false;
    return !a.local.size && !b.local.size && same_domain(a.domain, b.domain);
}

/* ---- URIs */

/* What follows the host at the start of `text`, as far as that is valid. */
static const char *after_host(const char *text) {
    if (*text == '[') {
        size_t size = strcspn(text + 1, "]");
        bool is_valid = text[size + 1] && is_address(AF_INET6, (struct text){(const unsigned char *)text + 1, size});
        return is_valid ? text + size + 2 : text;
    }
    const char *end = text;
    for (size_t label; (label = strspn(text, ALPHANUMERIC "-_~!$&'()*+,;=")); text = end + 1) {
        end = text + label;
        if (*end != '.') break;
    }
    return end;
}

/* The usual forms among those that Go parses. Sets the offset and the size of the host, which may be empty. */
static bool find_host(const char *uri, size_t *offset, size_t *size) {
    for (const char *at = strchr(uri, '%'); at; at = strchr(at + 1, '%'))
        if (strspn(at + 1, DIGITS "abcdefABCDEF") < 2) return false;
    const char *text = uri;
    size_t scheme = strspn(text, ALPHANUMERIC "+-.");
    if (is_among((unsigned char)*text, LETTERS) && text[scheme] == ':') text += scheme + 1;
    else if (text[strcspn(text, ":/?#")] == ':') return false;
    if (strncmp(text, "//", 2)) return true;
    text += 2;
    for (size_t user = strspn(text, ALPHANUMERIC "-._:~!$&'()*+,;=%@"); user; user--) {
        if (text[user - 1] != '@') continue;
        text += user;
        break;
    }
    const char *end = after_host(text);
    *offset = (size_t)(text - uri);
    *size = (size_t)(end - text);
    if (*end == ':') end += 1 + strspn(end + 1, DIGITS);
    return !*end || strchr("/?#", *end);
}

/* False: the URI is malformed. */
static bool parse_uri(struct text uri, struct text *host) {
    for (size_t i = 0; i < uri.size; i++)
        if (uri.at[i] < ' ' || uri.at[i] > '~') return false;
    size_t offset = 0, size = 0;
    char *copy = strndup((const char *)uri.at, uri.size);
    bool is_valid = copy && find_host(copy, &offset, &size);
    free(copy);
    *host = (struct text){uri.at + offset, size};
    return is_valid;
}

/* ---- IP addresses. A range is an address followed by its mask. */

static bool is_range(struct text range) {
    if (range.size != 8 && range.size != 32) return false;
    bool has_ended = false;
    for (size_t bit = range.size * 4; bit < range.size * 8; bit++) {
        bool is_set = range.at[bit / 8] & (0x80 >> bit % 8);
        if (is_set && has_ended) return false;
        has_ended = !is_set;
    }
    return true;
}

static bool is_mapped(const unsigned char *address, size_t size) {
    return size == 16 && !memcmp(address, "\0\0\0\0\0\0\0\0\0\0\xff\xff", 12);
}

/* An IPv4-mapped address is only in a range that is written with such an address. */
static bool contains(const unsigned char *range, const unsigned char *address, size_t size) {
    for (size_t i = 0; i < size; i++)
        if ((range[i] ^ address[i]) & range[size + i]) return false;
    return is_mapped(range, size) == is_mapped(address, size);
}

static bool covers_address(const STACK_OF(GENERAL_SUBTREE) *subtrees, struct text address) {
    for (int i = 0; i < sk_GENERAL_SUBTREE_num(subtrees); i++) {
        const GENERAL_NAME *base = sk_GENERAL_SUBTREE_value(subtrees, i)->base;
        if (base->type != GEN_IPADD || text_of(base).size != 2 * address.size) continue;
        if (contains(text_of(base).at, address.at, address.size)) return true;
    }
    return false;
}

/* ---- what Go parses */

bool tls_is_known_name(const GENERAL_NAME *name) {
    return name->type == GEN_DNS || name->type == GEN_IPADD || name->type == GEN_EMAIL || name->type == GEN_URI;
}

bool tls_is_readable_name(const GENERAL_NAME *name) {
    struct text text = text_of(name), host;
    if (name->type == GEN_IPADD) return text.size == 4 || text.size == 16;
    return name->type == GEN_URI ? parse_uri(text, &host) : is_ascii(text);
}

/* The value of an extension, for ASN1_item_free. NULL: there is none, or it is not in DER. OpenSSL also decodes other
 * encodings, which Go refuses or skips. */
static void *decode(const X509 *certificate, int nid, const ASN1_ITEM *type) {
    void *value = X509_get_ext_d2i(certificate, nid, NULL, NULL);
    if (!value) return NULL;
    int at = X509_get_ext_by_NID(certificate, nid, -1);
    const ASN1_STRING *given = X509_EXTENSION_get_data(X509_get_ext(certificate, at));
    unsigned char *der = NULL;
    int size = ASN1_item_i2d(value, &der, type);
    bool is_der = size > 0 && size == ASN1_STRING_length(given) && !memcmp(der, ASN1_STRING_get0_data(given), (size_t)size);
    OPENSSL_free(der);
    if (is_der) return value;
    ASN1_item_free(value, type);
    return NULL;
}

static bool is_readable_constraint(const GENERAL_NAME *base) {
    if (!tls_is_known_name(base)) return true;
    struct text text = text_of(base);
    struct mailbox mailbox;
    if (base->type == GEN_IPADD) return is_range(text);
    if (base->type == GEN_EMAIL && memchr(text.at, '@', text.size)) return is_ascii(text) && parse_mailbox(text, &mailbox);
    if (base->type == GEN_URI && (is_address(AF_INET, text) || is_address(AF_INET6, text))) return false;
    return is_domain_constraint(text);
}

static bool all_bases(const NAME_CONSTRAINTS *constraints, bool (*holds)(const GENERAL_NAME *)) {
    STACK_OF(GENERAL_SUBTREE) *lists[] = {constraints->permittedSubtrees, constraints->excludedSubtrees};
    for (int list = 0; list < 2; list++)
        for (int i = 0; i < sk_GENERAL_SUBTREE_num(lists[list]); i++)
            if (!holds(sk_GENERAL_SUBTREE_value(lists[list], i)->base)) return false;
    return true;
}

bool tls_has_readable_constraints(const X509 *certificate) {
    if (X509_get_ext_by_NID(certificate, NID_name_constraints, -1) < 0) return true;
    NAME_CONSTRAINTS *constraints = decode(certificate, NID_name_constraints, ASN1_ITEM_rptr(NAME_CONSTRAINTS));
    bool is_readable = constraints && all_bases(constraints, is_readable_constraint) &&
                       (sk_GENERAL_SUBTREE_num(constraints->permittedSubtrees) > 0 ||
                        sk_GENERAL_SUBTREE_num(constraints->excludedSubtrees) > 0);
    NAME_CONSTRAINTS_free(constraints);
    return is_readable;
}

/* ---- applying the constraints */

/* The part of a name that constraints apply to. Only a mail address has a local part. False: there is no such part. */
static bool parse_name(const GENERAL_NAME *name, struct mailbox *parts) {
    struct text text = text_of(name);
    *parts = (struct mailbox){.domain = text};
    if (name->type == GEN_IPADD) return true;
    if (name->type == GEN_DNS) return is_domain(text);
    if (name->type == GEN_EMAIL) return parse_mailbox(text, parts);
    struct text *host = &parts->domain;
    return parse_uri(text, host) && host->size && !begins_with(*host, '[') && !is_address(AF_INET, *host);
}

static bool has_type(STACK_OF(GENERAL_SUBTREE) *subtrees, int type) {
    for (int i = 0; i < sk_GENERAL_SUBTREE_num(subtrees); i++)
        if (sk_GENERAL_SUBTREE_value(subtrees, i)->base->type == type) return true;
    return false;
}

static bool covers(STACK_OF(GENERAL_SUBTREE) *subtrees, int type, struct mailbox name, bool excludes) {
    if (type == GEN_IPADD) return covers_address(subtrees, name.domain);
    for (int i = 0; i < sk_GENERAL_SUBTREE_num(subtrees); i++) {
        const GENERAL_NAME *base = sk_GENERAL_SUBTREE_value(subtrees, i)->base;
        if (base->type != type) continue;
        struct mailbox mailbox;
        bool is_mailbox = type == GEN_EMAIL && parse_mailbox(text_of(base), &mailbox);
        if (is_mailbox ? same_mailbox(mailbox, name) : covers_domain(text_of(base), name.domain, excludes)) return true;
    }
    return false;
}

static int check_name(const GENERAL_NAME *name, NAME_CONSTRAINTS *constraints) {
    STACK_OF(GENERAL_SUBTREE) *permitted = constraints->permittedSubtrees, *excluded = constraints->excludedSubtrees;
    struct mailbox parts;
    if (!tls_is_known_name(name)) return X509_V_OK;
    if (!parse_name(name, &parts)) return X509_V_ERR_UNSUPPORTED_NAME_SYNTAX;
    if (has_type(permitted, name->type) && !covers(permitted, name->type, parts, false))
        return X509_V_ERR_PERMITTED_VIOLATION;
    if (has_type(excluded, name->type) && covers(excluded, name->type, parts, true)) return X509_V_ERR_EXCLUDED_VIOLATION;
    return X509_V_OK;
}

static int check_names(const X509 *certificate, NAME_CONSTRAINTS *constraints) {
    if (X509_get_ext_by_NID(certificate, NID_subject_alt_name, -1) < 0) return X509_V_OK;
    GENERAL_NAMES *names = decode(certificate, NID_subject_alt_name, ASN1_ITEM_rptr(GENERAL_NAMES));
    int error = names ? X509_V_OK : X509_V_ERR_INVALID_EXTENSION;
    for (int i = 0; i < sk_GENERAL_NAME_num(names) && !error; i++)
        error = check_name(sk_GENERAL_NAME_value(names, i), constraints);
    GENERAL_NAMES_free(names);
    return error;
}

int tls_check_constraints(STACK_OF(X509) *path, int depth) {
    int critical; /* -1: there is no such extension */
    NAME_CONSTRAINTS *constraints = X509_get_ext_d2i(sk_X509_value(path, depth), NID_name_constraints, &critical, NULL);
    if (!constraints) return critical == -1 ? X509_V_OK : X509_V_ERR_INVALID_EXTENSION;
    int error = critical && !all_bases(constraints, tls_is_known_name) ? X509_V_ERR_UNSUPPORTED_CONSTRAINT_TYPE : X509_V_OK;
    for (int below = 0; below < depth && !error; below++) error = check_names(sk_X509_value(path, below), constraints);
    NAME_CONSTRAINTS_free(constraints);
    return error;
}
