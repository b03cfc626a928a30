/* See tls_trust.h. */
#include "tls_trust.h"

#include <arpa/inet.h>
#include <errno.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <string.h>
#include <strings.h>

#include "tls_files.h"
#include "tls_paths.h"
#include "tls_profile.h"

enum { HOST_BYTES = 256 };

/* ---- names */

/* Whether a DNS name of a certificate covers `host`. */
static bool covers(const ASN1_STRING *name, const char *host) {
    const char *text = (const char *)ASN1_STRING_get0_data(name), *domain = strchr(host, '.');
    size_t size = (size_t)ASN1_STRING_length(name);
    if (size == strlen(host) && !strncasecmp(text, host, size)) return true;
    return size > 2 && text[0] == '*' && domain && domain != host && !strchr(host, '*') && size - 1 == strlen(domain) &&
           !strncasecmp(text + 1, domain, size - 1);
}

static bool is_address(const char *host) {
    struct in6_addr address;
    return inet_pton(AF_INET, host, &address) == 1 || inet_pton(AF_INET6, host, &address) == 1;
}

/* Whether a certificate is for a host, given as `length` bytes of a name or an address. */
static bool is_for(X509 *certificate, const char *text, size_t length) {
    char host[HOST_BYTES];
    if (length && text[length - 1] == '.') length--;
    if (!length || length >= sizeof host) return false;
    memcpy(host, text, length);
    host[length] = 0;
    if (is_address(host)) return X509_check_ip_asc(certificate, host, 0) == 1;
    GENERAL_NAMES *names = X509_get_ext_d2i(certificate, NID_subject_alt_name, NULL, NULL);
    bool found = false;
    for (int i = 0; i < sk_GENERAL_NAME_num(names) && !found; i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        found = name->type == GEN_DNS && covers(name->d.dNSName, host);
    }
    GENERAL_NAMES_free(names);
    return found;
}

int tls_common_name(const X509 *certificate, unsigned char **name) {
    const X509_NAME *subject = X509_get_subject_name(certificate);
    int at = -1;
    for (int next; (next = X509_NAME_get_index_by_NID(subject, NID_commonName, at)) >= 0;) at = next;
    return at < 0 ? -1 : ASN1_STRING_to_UTF8(name, X509_NAME_ENTRY_get_data(X509_NAME_get_entry(subject, at)));
}

/* Whether the common name is in a list with commas, in which "\," is a comma within a name. */
static bool is_named(X509 *certificate, const char *list) {
    unsigned char *text;
    int size = tls_common_name(certificate, &text);
    if (size < 0) return false;
    bool same = false;
    for (; *list && !same; list += *list == ',') {
        int length = 0;
        for (same = true; *list && *list != ','; list++, length++) {
            if (list[0] == '\\' && list[1] == ',') list++;
            same = same && length < size && text[length] == (unsigned char)*list;
        }
        same = same && length && length == size;
    }
    OPENSSL_free(text);
    return same;
}

/* Whether a certificate is for a host in a list with commas. */
static bool is_for_any(X509 *certificate, const char *list) {
    for (size_t length; *list; list += length + (list[length] == ',')) {
        length = strcspn(list, ",");
        if (is_for(certificate, list, length)) return true;
    }
    return false;
}

static int check_names(const struct tls_files *f, const char *host, X509 *leaf) {
    if (host && !is_for(leaf, host, strlen(host)))
        return is_address(host) ? X509_V_ERR_IP_ADDRESS_MISMATCH : X509_V_ERR_HOSTNAME_MISMATCH;
    if (f->config.hosts && !is_for_any(leaf, f->config.hosts)) return X509_V_ERR_HOSTNAME_MISMATCH;
    if (f->config.name && !is_named(leaf, f->config.name)) return TLS_ERR_COMMON_NAME;
    return X509_V_OK;
}

/* ---- revocation */

/* Append the lists of a PEM file. False: one is damaged. */
static bool read_pem_lists(BIO *file, STACK_OF(X509_CRL) *lists) {
    for (X509_CRL *list; (list = PEM_read_bio_X509_CRL(file, NULL, NULL, ""));) {
        if (sk_X509_CRL_push(lists, list)) continue;
        X509_CRL_free(list);
        return false;
    }
    return ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE; /* the end of the file */
}

STACK_OF(X509_CRL) *tls_read_revocations(const char *path) {
    FILE *stream = fopen(path, "rbe");
    if (!stream) return NULL;
    BIO *file = BIO_new_fp(stream, BIO_NOCLOSE);
    STACK_OF(X509_CRL) *lists = sk_X509_CRL_new_null();
    X509_CRL *der = file && lists ? d2i_X509_CRL_bio(file, NULL) : NULL;
    ERR_clear_error();
    bool is_read = der ? sk_X509_CRL_push(lists, der) > 0
                       : file && lists && BIO_seek(file, 0) == 0 && read_pem_lists(file, lists);
    if (!is_read) X509_CRL_free(der);
    ERR_clear_error();
    BIO_free(file);
    fclose(stream);
    if (is_read && sk_X509_CRL_num(lists) > 0) return lists;
    sk_X509_CRL_pop_free(lists, X509_CRL_free);
    errno = EBADMSG;
    return NULL;
}

static bool has_serial(X509_CRL *list, const ASN1_INTEGER *serial) {
    STACK_OF(X509_REVOKED) *entries = X509_CRL_get_REVOKED(list);
    for (int i = 0; i < sk_X509_REVOKED_num(entries); i++)
        if (!ASN1_INTEGER_cmp(X509_REVOKED_get0_serialNumber(sk_X509_REVOKED_value(entries, i)), serial)) return true;
    return false;
}

/* etcd reads one list, and applies it to every issuer. A PEM file may have one for each CA, and two CAs may use the same
 * serial numbers. So if the certificate's issuer has lists of its own, only those count. */
static bool is_revoked(STACK_OF(X509_CRL) *lists, const X509 *certificate) {
    bool has_own = false, in_other = false;
    for (int i = 0; i < sk_X509_CRL_num(lists); i++) {
        X509_CRL *list = sk_X509_CRL_value(lists, i);
        bool is_own = !X509_NAME_cmp(X509_CRL_get_issuer(list), X509_get_issuer_name(certificate));
        bool is_listed = has_serial(list, X509_get0_serialNumber(certificate));
        if (is_own && is_listed) return true;
        has_own = has_own || is_own;
        in_other = in_other || is_listed;
    }
    return in_other && !has_own;
}

static int check_revocations(const struct tls_files *f, STACK_OF(X509) *presented) {
    if (!f->config.crl) return X509_V_OK;
    if (!f->revocations) return TLS_ERR_NO_LIST;
    for (int i = 0; i < sk_X509_num(presented); i++)
        if (is_revoked(f->revocations, sk_X509_value(presented, i))) return X509_V_ERR_CERT_REVOKED;
    return X509_V_OK;
}

/* ---- the chain */

static int check_chain(const struct tls_files *f, const char *host, X509_STORE_CTX *chain) {
    int error = tls_verify_paths(chain, f->host ? XKU_SSL_SERVER : XKU_SSL_CLIENT, f->config.skips_search);
    if (!error) error = check_revocations(f, X509_STORE_CTX_get0_untrusted(chain)); /* it includes the leaf */
    if (!error) error = check_names(f, host, X509_STORE_CTX_get0_cert(chain));
    return error;
}

int tls_verify(X509_STORE_CTX *chain, void *files) {
    const struct tls_files *f = files;
    int error = check_chain(f, f->host, chain);
    X509_STORE_CTX_set_error(chain, error);
    return !error;
}

/* A handshake signs only with P-256, P-384 and P-521, although certificates may use further curves. */
static bool has_unusable_curve(const EVP_PKEY *key) {
    return EVP_PKEY_is_a(key, "EC") && (!tls_is_supported_key(key) || EVP_PKEY_get_bits(key) < 256);
}

int tls_verify_own(const struct tls_files *f) {
    X509 *leaf = SSL_CTX_get0_certificate(f->context);
    if (has_unusable_curve(X509_get0_pubkey(leaf))) return TLS_ERR_ALGORITHM;
    STACK_OF(X509) *issuers = NULL;
    SSL_CTX_get0_chain_certs(f->context, &issuers);
    STACK_OF(X509) *presented = issuers ? sk_X509_dup(issuers) : sk_X509_new_null();
    X509_STORE_CTX *chain = X509_STORE_CTX_new();
    int error = X509_V_ERR_OUT_OF_MEM;
    if (chain && presented && sk_X509_unshift(presented, leaf) &&
        X509_STORE_CTX_init(chain, SSL_CTX_get_cert_store(f->context), leaf, presented)) {
        X509_VERIFY_PARAM_set_auth_level(X509_STORE_CTX_get0_param(chain), SSL_CTX_get_security_level(f->context));
        error = check_chain(f, NULL, chain);
    }
    X509_STORE_CTX_free(chain);
    sk_X509_free(presented);
    return error;
}

const char *tls_verdict_text(long error) {
    switch (error) {
    case TLS_ERR_COMMON_NAME: return "its common name is not the one that is allowed";
    case TLS_ERR_NO_LIST: return "the revocation list is unusable";
    case TLS_ERR_ALGORITHM: return "a certificate of its chain has an unsupported type of key or signature";
    case TLS_ERR_SERIAL: return "a certificate of its chain has a negative serial number";
    case TLS_ERR_POLICY: return "a certificate of its chain has policy constraints or mappings, which are unsupported";
    default: return X509_verify_cert_error_string(error);
    }
}
