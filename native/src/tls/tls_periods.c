/* See tls_periods.h. */
#include "tls_periods.h"

#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <time.h>

static int64_t seconds(const ASN1_TIME *time) {
    struct tm parts;
    return ASN1_TIME_to_tm(time, &parts) ? timegm(&parts) : 0;
}

static struct tls_period period(const X509 *x) {
    return (struct tls_period){seconds(X509_get0_notBefore(x)), seconds(X509_get0_notAfter(x))};
}

/* The signer of `x` that lasts longest. NULL: there is none among the candidates. */
static X509 *signer(X509 *x, STACK_OF(X509) *candidates) {
    X509 *best = NULL;
    for (int i = 0; i < sk_X509_num(candidates); i++) {
        X509 *one = sk_X509_value(candidates, i);
        if (X509_NAME_cmp(X509_get_subject_name(one), X509_get_issuer_name(x))) continue;
        if (!(X509_get_key_usage(one) & KU_KEY_CERT_SIGN) || X509_verify(x, X509_get0_pubkey(one)) != 1) continue;
        if (!best || period(one).ends > period(best).ends) best = one;
    }
    return best;
}

/* The end of this CA, or of the same CA issued again if that lasts longer. */
static struct tls_period longest(const X509 *ca, STACK_OF(X509) *all) {
    struct tls_period found = period(ca);
    for (int i = 0; i < sk_X509_num(all); i++) {
        const X509 *other = sk_X509_value(all, i);
        if (X509_subject_name_cmp(ca, other) || !X509_get0_pubkey(ca) || !X509_get0_pubkey(other)) continue;
        if (EVP_PKEY_eq(X509_get0_pubkey(ca), X509_get0_pubkey(other)) == 1 && period(other).ends > found.ends)
            found = period(other);
    }
    return found;
}

bool tls_periods(struct tls_files *f, SSL_CTX *context, bool has_ca_file) {
    STACK_OF(X509) *cas = has_ca_file ? X509_STORE_get1_all_certs(SSL_CTX_get_cert_store(context)) : sk_X509_new_null();
    struct tls_period *trusted = cas ? calloc((size_t)sk_X509_num(cas) + 1, sizeof *trusted) : NULL;
    if (!trusted) {
        sk_X509_pop_free(cas, X509_free);
        return false;
    }
    free(f->trusted);
    f->trusted = trusted;
    f->trusted_count = sk_X509_num(cas);
    for (int i = 0; i < f->trusted_count; i++) trusted[i] = longest(sk_X509_value(cas, i), cas);

    STACK_OF(X509) *chain = NULL;
    SSL_CTX_get0_chain_certs(context, &chain);
    X509 *x = SSL_CTX_get0_certificate(context);
    f->chain = f->anchor = (struct tls_period){0, 0};
    for (int steps = 0; x && (!steps || steps <= sk_X509_num(chain)); steps++, x = signer(x, chain)) {
        struct tls_period own = longest(x, steps ? cas : NULL);
        if (!steps || own.ends < f->chain.ends) f->chain = own;
        X509 *anchor = signer(x, cas);
        if (anchor && !f->anchor.ends) f->anchor = period(anchor);
    }
    sk_X509_pop_free(cas, X509_free);
    ERR_clear_error();
    return true;
}

struct tls_period tls_next_to_expire(const struct tls_period *periods, int count, int64_t now) {
    struct tls_period next = {0, 0}, last = {0, 0};
    for (int i = 0; i < count; i++) {
        if (periods[i].ends >= now && (!next.ends || periods[i].ends < next.ends)) next = periods[i];
        if (periods[i].ends > last.ends) last = periods[i];
    }
    return next.ends ? next : last;
}
