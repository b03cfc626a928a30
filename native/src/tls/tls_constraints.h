/* Name constraints, by the rules of Go's crypto/x509. They differ from OpenSSL's:
 *
 *   - They apply to the DNS names, IP addresses, mail addresses and URIs among the alternative names of all certificates
 *     below the CA. They never apply to a subject, its common name or its mail address.
 *   - A subtree of another type is ignored, but a critical extension must have none. Minimum and maximum are ignored.
 *   - For DNS names, mail addresses and URIs alike, "a.example" covers itself and its subdomains, ".a.example" only the
 *     subdomains, and "" everything. A wildcard is excluded if it could stand for an excluded name.
 *   - Every name must be well-formed, also if its type is not constrained. A URI needs a host that is no IP address. */
#ifndef KVORUM_TLS_CONSTRAINTS_H
#define KVORUM_TLS_CONSTRAINTS_H

#include <openssl/x509v3.h>
#include <stdbool.h>

/* Whether Go reads names of this type. */
bool tls_is_known_name(const GENERAL_NAME *name);
/* Whether Go parses a certificate with this alternative name, which is of a known type. */
bool tls_is_readable_name(const GENERAL_NAME *name);
/* Whether Go parses the name constraints of this certificate. True if it has none. */
bool tls_has_readable_constraints(const X509 *certificate);
/* Apply the name constraints of the certificate at `depth` to those before it in `path`. All of them must have readable
 * names and constraints. Returns X509_V_OK or a verification error. */
int tls_check_constraints(STACK_OF(X509) *path, int depth);

#endif
