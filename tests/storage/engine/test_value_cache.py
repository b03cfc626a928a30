"""storage/engine/value_cache.py against a list. The model test of the whole store is in test_references.py."""

import random
from collections import Counter

from storage.engine.value_cache import ENTRY_BYTES, ValueCache


def test_it_reads_exactly_what_is_not_among_the_most_recent_values_that_fit():
    draw, seen = random.Random(0), Counter()
    stored = {b"%d" % number: draw.randbytes(draw.choice([10, 300, 900, 5000])) for number in range(20)}
    cache, recent, reads = ValueCache(3000), [], []

    def read(reference):
        reads.append(reference)
        return stored.get(reference)

    def size():
        return sum(ENTRY_BYTES + len(stored[each]) for each in recent)

    for _ in range(2000):
        reference = b"%d" % draw.randrange(22)
        reads.clear()
        assert cache.get(read, reference) == stored.get(reference)
        assert reads == ([] if reference in recent else [reference])
        seen["miss" if reads else "hit"] += 1
        if len(stored.get(reference, bytes(5000))) < 5000:
            recent[:] = [*(each for each in recent if each != reference), reference]
        while size() > 3000:
            del recent[0]
            seen["eviction"] += 1
        assert cache.size == size()
    assert min(seen[each] for each in ("hit", "miss", "eviction")) > 100
