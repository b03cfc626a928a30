/* See tls_profile.h. */
#include "tls_profile.h"

#include <openssl/core_names.h>
#include <openssl/ec.h>
#include <openssl/x509v3.h>

#include "tls_constraints.h"

enum { RSA_BITS_MAX = 8192, EXPONENT_BITS_MAX = 31, CURVE_NAME_BYTES = 64 };
enum { EXTENSIONS_MAX = 100, POLICIES_MAX = 100 }; /* the search for duplicates takes quadratic time */

/* ---- one certificate */

static bool has_small_exponent(const EVP_PKEY *key) {
    BIGNUM *exponent = NULL;
    bool is_small = EVP_PKEY_get_bn_param(key, OSSL_PKEY_PARAM_RSA_E, &exponent) &&
                    BN_num_bits(exponent) <= EXPONENT_BITS_MAX;
    BN_free(exponent);
    return is_small;
}

bool tls_is_supported_key(const EVP_PKEY *key) {
    if (EVP_PKEY_is_a(key, "RSA")) return EVP_PKEY_get_bits(key) <= RSA_BITS_MAX && has_small_exponent(key);
    if (EVP_PKEY_is_a(key, "ED25519")) return true;
    char name[CURVE_NAME_BYTES];
    if (!EVP_PKEY_is_a(key, "EC") || !EVP_PKEY_get_group_name(key, name, sizeof name, NULL)) return false;
    int curve = OBJ_txt2nid(name);
    return curve == NID_secp224r1 || curve == NID_X9_62_prime256v1 || curve == NID_secp384r1 || curve == NID_secp521r1;
}

static bool has_supported_key(const X509 *certificate) {
    const EVP_PKEY *key = X509_get0_pubkey(certificate);
    if (!key || !tls_is_supported_key(key)) return false;
    if (!EVP_PKEY_is_a(key, "EC")) return true;
    const unsigned char *point;
    int size, parameters;
    X509_ALGOR *algorithm;
    if (!X509_PUBKEY_get0_param(NULL, &point, &size, &algorithm, X509_get_X509_PUBKEY(certificate))) return false;
    X509_ALGOR_get0(NULL, &parameters, NULL, algorithm); /* an object, if the curve is given by its name */
    return parameters == V_ASN1_OBJECT && size > 0 && point[0] == POINT_CONVERSION_UNCOMPRESSED;
}

static bool has_supported_signature(X509 *certificate) {
    int digest, algorithm;
    uint32_t flags; /* X509_SIG_INFO_TLS: the parameters of RSA-PSS follow from its digest */
    if (!X509_get_signature_info(certificate, &digest, &algorithm, NULL, &flags)) return false;
    if (algorithm == NID_ED25519) return true;
    return (flags & X509_SIG_INFO_TLS) && (digest == NID_sha256 || digest == NID_sha384 || digest == NID_sha512);
}

static bool has_distinct_policies(const X509 *certificate) {
    int critical; /* -1: there is no such extension */
    CERTIFICATEPOLICIES *policies = X509_get_ext_d2i(certificate, NID_certificate_policies, &critical, NULL);
    if (!policies) return critical == -1;
    bool distinct = sk_POLICYINFO_num(policies) <= POLICIES_MAX;
    for (int i = 0; i < sk_POLICYINFO_num(policies) && distinct; i++)
        for (int j = 0; j < i && distinct; j++)
            distinct = OBJ_cmp(sk_POLICYINFO_value(policies, i)->policyid, sk_POLICYINFO_value(policies, j)->policyid);
    CERTIFICATEPOLICIES_free(policies);
    return distinct;
}

static bool has_readable_names(const X509 *certificate) {
    int critical; /* -1: there is no such extension */
    GENERAL_NAMES *names = X509_get_ext_d2i(certificate, NID_subject_alt_name, &critical, NULL);
    int known = 0, readable = 0;
    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        known += tls_is_known_name(name);
        readable += tls_is_known_name(name) && tls_is_readable_name(name);
    }
    GENERAL_NAMES_free(names);
    return readable == known && (known || critical != 1);
}

/* Go parses every presented certificate, also one that no path needs. */
static int check_form(X509 *certificate) {
    if (!has_supported_key(certificate)) return TLS_ERR_ALGORITHM;
    if (ASN1_STRING_type(X509_get0_serialNumber(certificate)) == V_ASN1_NEG_INTEGER) return TLS_ERR_SERIAL;
    if (X509_get_extension_flags(certificate) & EXFLAG_INVALID) return X509_V_ERR_INVALID_EXTENSION;
    int count = X509_get_ext_count(certificate);
    if (count > EXTENSIONS_MAX) return X509_V_ERR_INVALID_EXTENSION;
    if (count > 0 && X509_get_version(certificate) != X509_VERSION_3) return X509_V_ERR_EXTENSIONS_REQUIRE_VERSION_3;
    for (int i = 0; i < count; i++)
        if (X509_get_ext_by_OBJ(certificate, X509_EXTENSION_get_object(X509_get_ext(certificate, i)), i) >= 0)
            return X509_V_ERR_INVALID_EXTENSION;
    if (!has_distinct_policies(certificate)) return X509_V_ERR_INVALID_POLICY_EXTENSION;
    if (!tls_has_readable_constraints(certificate)) return X509_V_ERR_UNSUPPORTED_CONSTRAINT_SYNTAX;
    return has_readable_names(certificate) ? X509_V_OK : X509_V_ERR_UNSUPPORTED_NAME_SYNTAX;
}

static int check_extensions(const X509 *certificate) {
    for (int i = 0; i < X509_get_ext_count(certificate); i++) {
        switch (OBJ_obj2nid(X509_EXTENSION_get_object(X509_get_ext(certificate, i)))) {
        case NID_policy_constraints:
        case NID_policy_mappings:
            return TLS_ERR_POLICY;
        case NID_basic_constraints:
        case NID_certificate_policies:
        case NID_crl_distribution_points:
        case NID_ext_key_usage:
        case NID_inhibit_any_policy:
        case NID_key_usage:
        case NID_name_constraints:
        case NID_subject_alt_name:
            break;
        default:
            if (X509_EXTENSION_get_critical(X509_get_ext(certificate, i)))
                return X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION;
        }
    }
    return X509_V_OK;
}

/* ---- the path */

/* OpenSSL does not count a CA that has its issuer's name, and Go does. */
static int check_length(X509 *issuer, int depth) {
    long intermediates_max = X509_get_pathlen(issuer);
    return intermediates_max >= 0 && depth - 1 > intermediates_max ? X509_V_ERR_PATH_LENGTH_EXCEEDED : X509_V_OK;
}

int tls_check_profile(STACK_OF(X509) *path, STACK_OF(X509) *presented) {
    int top = sk_X509_num(path) - 1;
    X509 *anchor = sk_X509_value(path, top);
    if (X509_trusted(anchor)) return X509_V_ERR_CERT_REJECTED; /* a TRUSTED CERTIFICATE, whose settings may reject it */
    int error = check_form(anchor);
    for (int i = 0; i < sk_X509_num(presented) && !error; i++) error = check_form(sk_X509_value(presented, i));
    for (int depth = 0; depth <= top && !error; depth++) {
        X509 *certificate = sk_X509_value(path, depth);
        if (depth < top && !has_supported_signature(certificate)) return TLS_ERR_ALGORITHM;
        error = check_extensions(certificate);
        if (!error) error = check_length(certificate, depth);
        if (!error) error = tls_check_constraints(path, depth);
    }
    return error;
}
