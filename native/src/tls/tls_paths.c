/* See tls_paths.h. */
#include "tls_paths.h"

#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <stdbool.h>
#include <string.h>

#include "tls_profile.h"

enum {
    RSA_BITS_MIN = 1024,     /* OpenSSL's security level alone admits somewhat shorter keys */
    SECURITY_BITS_MIN = 112, /* of keys other than RSA: P-224, the smallest curve of Go */
    /* Bounds on the signatures that a search checks, because an unauthenticated client can start one. */
    TRIES_MAX = 100,          /* as in Go */
    PRESENTED_TRIES_MAX = 16, /* with keys that the other side has chosen */
};

struct search {
    X509_STORE_CTX *chain; /* has the anchors, the presented certificates and the security level */
    uint32_t usage;
    STACK_OF(X509) *path;  /* from the leaf upwards; it owns no references */
    int tries, presented_tries;
    int error;             /* why the first complete path was refused; X509_V_OK: there was none */
};

/* ---- one path */

/* OpenSSL's check of the purpose is replaced by check_usage. */
static int ignore_purpose(int ok, X509_STORE_CTX *chain) {
    if (ok || X509_STORE_CTX_get_error(chain) != X509_V_ERR_INVALID_PURPOSE) return ok;
    X509_STORE_CTX_set_error(chain, X509_V_OK);
    return 1;
}

static bool is_strong(const EVP_PKEY *key) {
    if (EVP_PKEY_is_a(key, "RSA")) return EVP_PKEY_get_bits(key) >= RSA_BITS_MIN;
    return EVP_PKEY_get_security_bits(key) >= SECURITY_BITS_MIN;
}

static int check_usage(STACK_OF(X509) *verified, uint32_t usage) {
    uint32_t usages = XKU_ANYEKU | usage;
    for (int depth = 0; depth < sk_X509_num(verified); depth++) {
        X509 *certificate = sk_X509_value(verified, depth);
        const EVP_PKEY *key = X509_get0_pubkey(certificate);
        if (!(X509_get_extended_key_usage(certificate) & usages)) return X509_V_ERR_INVALID_PURPOSE; /* all, if absent */
        if (depth && !(X509_get_extension_flags(certificate) & (EXFLAG_CA | EXFLAG_V1))) return X509_V_ERR_INVALID_CA;
        if (!key || !is_strong(key)) return depth ? X509_V_ERR_CA_KEY_TOO_SMALL : X509_V_ERR_EE_KEY_TOO_SMALL;
    }
    return X509_V_OK;
}

static int verify(X509_STORE_CTX *chain, X509_STORE_CTX_verify_cb callback, uint32_t usage) {
    X509_STORE_CTX_set_flags(chain, X509_V_FLAG_PARTIAL_CHAIN);
    X509_STORE_CTX_set_verify_cb(chain, callback);
    if (X509_verify_cert(chain) == 1) return check_usage(X509_STORE_CTX_get0_chain(chain), usage);
    int error = X509_STORE_CTX_get_error(chain);
    return error ? error : X509_V_ERR_UNSPECIFIED;
}

/* OpenSSL's check of name constraints is replaced by tls_check_profile. Its limit of 2^20 comparisons for each pair of
 * certificates has another error, and stays. */
static int ignore_name_constraints(int ok, X509_STORE_CTX *chain) {
    if (ok) return ok;
    switch (X509_STORE_CTX_get_error(chain)) {
    case X509_V_ERR_PERMITTED_VIOLATION:
    case X509_V_ERR_EXCLUDED_VIOLATION:
    case X509_V_ERR_SUBTREE_MINMAX:
    case X509_V_ERR_UNSUPPORTED_CONSTRAINT_TYPE:
    case X509_V_ERR_UNSUPPORTED_CONSTRAINT_SYNTAX:
    case X509_V_ERR_UNSUPPORTED_NAME_SYNTAX:
        X509_STORE_CTX_set_error(chain, X509_V_OK);
        return 1;
    default:
        return 0;
    }
}

struct trial {
    STACK_OF(X509) *path;
    bool is_supplied;
    int passed; /* how many certificates of the path, from the anchor down, OpenSSL has reported as valid */
};

/* OpenSSL has no function that verifies a given path. So it gets the leaf alone, and when it reports that it finds no
 * issuer, this callback supplies the path. All its checks come after that step. */
static int supply_path(int ok, X509_STORE_CTX *chain) {
    struct trial *t = X509_STORE_CTX_get_app_data(chain);
    if (t->is_supplied) {
        X509 *next = sk_X509_value(t->path, sk_X509_num(t->path) - 1 - t->passed);
        if (ok && X509_STORE_CTX_get_current_cert(chain) == next) t->passed++;
        return ignore_name_constraints(ignore_purpose(ok, chain), chain);
    }
    int error = X509_STORE_CTX_get_error(chain);
    if (error != X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT && error != X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY) return 0;
    STACK_OF(X509) *path = X509_chain_up_ref(t->path);
    if (!path) return 0;
    X509_STORE_CTX_set0_verified_chain(chain, path);
    X509_STORE_CTX_set_error(chain, X509_V_OK);
    t->is_supplied = true;
    return 1;
}

/* Whether s->path, which ends with an anchor, is valid. */
static bool is_valid(struct search *s) {
    struct trial trial = {.path = s->path};
    X509_STORE_CTX *chain = X509_STORE_CTX_new();
    STACK_OF(X509) *none = sk_X509_new_null();
    int error = X509_V_ERR_OUT_OF_MEM;
    if (chain && none && X509_STORE_CTX_init(chain, NULL, sk_X509_value(s->path, 0), NULL) &&
        X509_VERIFY_PARAM_set1(X509_STORE_CTX_get0_param(chain), X509_STORE_CTX_get0_param(s->chain)) &&
        X509_STORE_CTX_set_app_data(chain, &trial)) {
        X509_STORE_CTX_set0_trusted_stack(chain, none);
        error = verify(chain, supply_path, s->usage);
    }
    X509_STORE_CTX_free(chain);
    sk_X509_free(none);
    /* A version of OpenSSL that works in another order must refuse the path, and not skip its checks. */
    if (!error && trial.passed != sk_X509_num(s->path)) error = X509_V_ERR_UNSPECIFIED;
    if (!error) error = tls_check_profile(s->path, X509_STORE_CTX_get0_untrusted(s->chain));
    if (!s->error) s->error = error;
    return !error;
}

/* ---- the search */

/* Go compares the bytes. X509_NAME_cmp ignores case, spaces and string types. */
static bool same_name(const X509_NAME *a, const X509_NAME *b) {
    const unsigned char *a_der, *b_der;
    size_t a_size, b_size;
    return X509_NAME_get0_der(a, &a_der, &a_size) && X509_NAME_get0_der(b, &b_der, &b_size) && a_size == b_size &&
           !memcmp(a_der, b_der, a_size);
}

static const ASN1_OCTET_STRING *alternative_names(const X509 *certificate) {
    int at = X509_get_ext_by_NID(certificate, NID_subject_alt_name, -1);
    return at < 0 ? NULL : X509_EXTENSION_get_data(X509_get_ext(certificate, at));
}

/* Go's alreadyInChain: certificates with the same subject, key and alternative names count as one. */
static bool is_in_path(STACK_OF(X509) *path, const X509 *candidate) {
    for (int i = 0; i < sk_X509_num(path); i++) {
        const X509 *one = sk_X509_value(path, i);
        if (!same_name(X509_get_subject_name(one), X509_get_subject_name(candidate))) continue;
        if (EVP_PKEY_eq(X509_get0_pubkey(one), X509_get0_pubkey(candidate)) != 1) continue;
        const ASN1_OCTET_STRING *a = alternative_names(one), *b = alternative_names(candidate);
        if (a && b ? !ASN1_OCTET_STRING_cmp(a, b) : a == b) return true;
    }
    return false;
}

static bool extend(struct search *s);

static bool try_issuers(struct search *s, X509 *child, STACK_OF(X509) *candidates, bool are_anchors) {
    for (int i = 0; i < sk_X509_num(candidates); i++) {
        X509 *issuer = sk_X509_value(candidates, i);
        EVP_PKEY *key = X509_get0_pubkey(issuer);
        if (!key || !same_name(X509_get_subject_name(issuer), X509_get_issuer_name(child))) continue;
        if (is_in_path(s->path, issuer)) continue;
        if (++s->tries > TRIES_MAX) return false;
        if (!are_anchors && ++s->presented_tries > PRESENTED_TRIES_MAX) return false;
        if (!are_anchors && !tls_is_supported_key(key)) continue; /* it could be very slow */
        if (X509_verify(child, key) != 1 || !sk_X509_push(s->path, issuer)) continue;
        bool found = are_anchors ? is_valid(s) : extend(s);
        sk_X509_pop(s->path);
        if (found) return true;
    }
    return false;
}

/* Whether s->path is the beginning of a valid path. */
static bool extend(struct search *s) {
    X509 *last = sk_X509_value(s->path, sk_X509_num(s->path) - 1);
    STACK_OF(X509) *anchors = X509_STORE_CTX_get1_certs(s->chain, X509_get_issuer_name(last));
    bool found = try_issuers(s, last, anchors, true);
    sk_X509_pop_free(anchors, X509_free);
    return found || try_issuers(s, last, X509_STORE_CTX_get0_untrusted(s->chain), false);
}

static bool is_anchor(X509_STORE_CTX *chain, const X509 *certificate) {
    STACK_OF(X509) *anchors = X509_STORE_CTX_get1_certs(chain, X509_get_subject_name(certificate));
    bool found = false;
    for (int i = 0; i < sk_X509_num(anchors) && !found; i++) {
        const X509 *anchor = sk_X509_value(anchors, i);
        found = !X509_cmp(anchor, certificate) && !X509_trusted(anchor); /* trust settings may reject it */
    }
    sk_X509_pop_free(anchors, X509_free);
    return found;
}

/* `refusal` is the error of OpenSSL's own path. */
static int search(X509_STORE_CTX *chain, uint32_t usage, int refusal) {
    X509 *leaf = X509_STORE_CTX_get0_cert(chain);
    EVP_PKEY *key = X509_get0_pubkey(leaf);
    if (!key) return refusal;
    struct search s = {.chain = chain, .usage = usage, .path = sk_X509_new_null()};
    bool found = s.path && sk_X509_push(s.path, leaf) && (is_anchor(chain, leaf) ? is_valid(&s) : extend(&s));
    sk_X509_free(s.path);
    if (found) return X509_V_OK;
    if (s.error) return s.error;
    if (s.tries > TRIES_MAX || s.presented_tries > PRESENTED_TRIES_MAX) return X509_V_ERR_CERT_CHAIN_TOO_LONG;
    /* No anchor has signed. These two errors are then about a certificate that merely has the issuer's name. */
    bool is_misleading = refusal == X509_V_ERR_CERT_SIGNATURE_FAILURE ||
                         (refusal == X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT && tls_is_supported_key(key) &&
                          X509_verify(leaf, key) != 1);
    return is_misleading ? X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY : refusal;
}

int tls_verify_paths(X509_STORE_CTX *chain, uint32_t usage, bool skips_search) {
    int error = verify(chain, ignore_purpose, usage);
    if (!error || skips_search) return error;
    error = search(chain, usage, error);
    ERR_clear_error(); /* of the wrong issuers: SSL_get_error would take them for a failure of the connection */
    return error;
}
