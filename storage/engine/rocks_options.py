"""How RocksDB is tuned for the store's rows (storage/row_keys.py)."""

from __future__ import annotations

import resource
from pathlib import Path

from rocksdict import BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, Options

from storage.row_keys import BLOCK_BYTES, LARGE_BYTES
from storage.sizes.disk import DiskSizes
from storage.sizes.memory import SIZES

FIRST_OPTIONS = Path(__file__).with_name("rocksdb")
"""A directory with an OPTIONS file of RocksDB, from which `store_options` starts. It holds the options that rocksdict
has no setter for."""
MEMTABLES_MAX = 2
OPEN_FILES_MAX = 1024
"""The most tables and blob files that RocksDB keeps open: enough for about 15 GB of large values. Beyond that, reads
reopen files."""
MANIFEST_BYTES = 1 << 20
"""The size beyond which RocksDB begins a new MANIFEST, reached after about 5,000 flushes. Every opening replays the
whole file. The engine raises the limit for a store that needs more to list its files (storage/engine/rocks.py)."""
LEVEL_ZERO_FILES = 8
BASE_LEVEL_BYTES = 128 << 20
TABLE_BYTES = 64 << 20
COMPACTION_TABLES = 25
"""The size limit of one compaction, in tables. This value and TABLE_BYTES are RocksDB's defaults."""


def store_options(disk: DiskSizes | None = None) -> Options:
    disk = disk or DiskSizes()
    table = BlockBasedOptions()
    table.set_block_cache(Cache(SIZES.block_cache))
    # Range scans are faster with blocks of 8 KB than of 4 KB. A get that misses the cache then reads more, so a short
    # restart interval limits the rows that it decodes.
    table.set_block_size(BLOCK_BYTES)
    table.set_block_restart_interval(4)
    table.set_cache_index_and_filter_blocks(True)
    # Partition indexes and filters: reloading a whole one into the cache would add 30 us to a get.
    table.set_index_type(BlockBasedIndexType.two_level_index_search())
    table.set_partition_filters(True)
    table.set_pin_top_level_index_and_filter(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_bloom_filter(10, False)
    table.set_format_version(5)
    options, _ = Options.load_latest(str(FIRST_OPTIONS))
    options.create_if_missing(True)
    options.set_block_based_table_factory(table)
    options.set_write_buffer_size(min(SIZES.memtable, disk.memtable_bytes_max))
    options.set_max_write_buffer_number(MEMTABLES_MAX)
    # A filter for each memtable: a new key, or one that has not changed lately, is not searched there.
    options.set_memtable_prefix_bloom_ratio(0.01)
    options.set_memtable_whole_key_filtering(True)
    options.set_max_open_files(min(OPEN_FILES_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4))
    options.set_max_background_jobs(2)
    options.set_level_compaction_dynamic_level_bytes(True)
    # Every flush covers the whole range of keys, so compacting level 0 rewrites all of level 1. Compacting eight files
    # at a time into a level of the same size writes half as much as compacting four.
    options.set_level_zero_file_num_compaction_trigger(LEVEL_ZERO_FILES)
    options.set_max_bytes_for_level_base(BASE_LEVEL_BYTES)
    options.set_target_file_size_base(_table_bytes(disk))
    # Level 0 is compressed, because it can be all of a small store. The next level is not: every compaction of level 0
    # rewrites it. The last level has most of the data, and is always compressed, also while it is the second. Otherwise
    # a store that shrinks would be rewritten without compression, and grow.
    options.set_compression_per_level([DBCompressionType.lz4(), DBCompressionType.none(), DBCompressionType.lz4()])
    options.set_bottommost_compression_type(DBCompressionType.lz4())
    # Sync large files incrementally. Otherwise the kernel writes a whole table at once, and WAL syncs, which puts wait
    # for, queue behind it.
    options.set_bytes_per_sync(1 << 20)
    # Reclaim the space of very large deletions soon. The window is large so that the deletions of ordinary MVCC
    # compactions do not trigger this, which would multiply the bytes written.
    options.add_compact_on_deletion_collector_factory(262_144, 200_000, 0.9)
    # Free memtables and files in the background. Otherwise the last user does it, perhaps a read in the middle of a
    # turn.
    options.set_avoid_unnecessary_blocking_io(True)
    # For blob files, which RocksEngine.share_values enables.
    options.set_min_blob_size(LARGE_BYTES)
    options.set_max_manifest_file_size(MANIFEST_BYTES)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(1 << 20)
    return options


def compress_all_levels(options: Options) -> None:
    options.set_compression_per_level([DBCompressionType.lz4()])


def _table_bytes(disk: DiskSizes) -> int:
    """The size of a new table below level 0. A compaction rewrites whole tables, so on a small disk they must fit into
    the space that is kept free (DiskSizes.reserve_bytes)."""
    return disk.step_bytes if disk.is_small else TABLE_BYTES


def compaction_options(disk: DiskSizes, *, is_short: bool) -> dict[str, str]:
    """The options of an open store that depend on whether disk space is short. With enough space,
    they equal those of store_options().

    While space is short, every table is compressed: the space that a member keeps free is a share of its compressed
    files, which an uncompressed level could exceed. And each compaction is small, because it frees its input only at
    its end: level 0 is merged with a small level, and the other levels in steps.
    """
    if is_short:
        return {
            "compression_per_level": "kLZ4Compression",
            "level0_file_num_compaction_trigger": "2",
            "max_bytes_for_level_base": str(disk.step_bytes),
            "target_file_size_base": str(disk.step_bytes),
            "max_compaction_bytes": str(2 * disk.step_bytes),
        }
    return {
        "compression_per_level": "kLZ4Compression:kNoCompression:kLZ4Compression",
        "level0_file_num_compaction_trigger": str(LEVEL_ZERO_FILES),
        "max_bytes_for_level_base": str(BASE_LEVEL_BYTES),
        "target_file_size_base": str(_table_bytes(disk)),
        "max_compaction_bytes": str(COMPACTION_TABLES * _table_bytes(disk)),
    }


def import_options() -> Options:
    """The options for a store that is filled by many large batches and hardly read meanwhile.

    Ingesting table files would be faster. But rocksdict writes them without the name of a column family, so
    storage/engine/rocks_tables.py, also in earlier releases, would report them as damaged.
    """
    options = store_options()
    # A batch is sorted. Without concurrent writes, the search for a row's place begins at the previous row.
    options.set_allow_concurrent_memtable_write(False)
    options.set_memtable_prefix_bloom_ratio(0)
    options.set_write_buffer_size(SIZES.import_memtable)
    options.set_max_manifest_file_size(1 << 40)  # no rollover in an import: the next opening begins a new MANIFEST
    return options
