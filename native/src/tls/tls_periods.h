/* When the certificates of a loaded context expire.
 *
 * The chain counts as far as it leads from its first certificate; others in its file sign nothing that is presented. A CA
 * that was issued again, with the same name and key, counts with its latest end, because a verification finds that one. */
#ifndef KVORUM_TLS_PERIODS_H
#define KVORUM_TLS_PERIODS_H

#include "tls_files.h"

/* Set f->chain, f->anchor and f->trusted from `context`. False: no memory, and nothing has changed. */
bool tls_periods(struct tls_files *f, SSL_CTX *context, bool has_ca_file);
/* The period that ends next. If all have ended, the last of them. */
struct tls_period tls_next_to_expire(const struct tls_period *periods, int count, int64_t now);

#endif
