/* Every change that the log makes to the disk, one function each, so that a test can observe, fail or shorten any of
 * them.
 *
 * All return 0 or an errno. They repeat a call after EINTR and continue a short write. Nothing else is ever
 * repeated. */
#ifndef KVORUM_WAL_IO_H
#define KVORUM_WAL_IO_H

#include "wal.h"

enum { WAL_NAME_BYTES = 32 };

struct wal_file {
    int fd;                       /* -1: none */
    char name[WAL_NAME_BYTES];    /* inside the log's directory */
};

/* Create a file that must not exist (`create`), or open an existing one. */
int wal_io_open(int dir, const char *name, int create, struct wal_file *file);

/* Allocate `size` bytes for the file. After ENOSPC or EDQUOT, the file must be removed. Where the file system has no
 * such call, this does nothing, and the zeros that are written next allocate the space. */
int wal_io_allocate(const struct wal_file *file, uint64_t size);

int wal_io_write(const struct wal_file *file, const void *data, uint64_t length, uint64_t offset);

/* A failure also evicts the file's clean pages, because the disk may never have got them. Otherwise the next opening
 * could see a torn tail as wiped although its records are still on the disk. */
int wal_io_sync(const struct wal_file *file);

/* Wait for the writeback that the last call has started, and start that of newer data. Nothing becomes durable. */
int wal_io_write_back(const struct wal_file *file);

int wal_io_rename(int dir, const char *from, const char *to);
int wal_io_remove(int dir, const char *name);
int wal_io_sync_dir(int dir);

/* Close, and ignore the result: everything that matters has been synced. */
void wal_io_close(struct wal_file *file);

#endif
