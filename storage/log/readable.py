"""The entries that can still be read from a WAL that may be damaged, for a salvage. It changes no file.

Each segment is read up to its first unreadable record. If the next segment's header names the last entry read, nothing
is missing (Raft's log matching). Otherwise a new *stretch* begins there, as it does after a snapshot.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from native import segments
from storage.log.entry import Entry


@dataclass
class Stretch:
    """Consecutive readable entries after index `prev`. Those up to index `commit` are known to be committed."""

    prev: int
    terms: list[int]
    """The term of entry `prev`, followed by the term of each entry in the stretch."""
    commit: int = 0
    records: list[int] = field(default_factory=list)
    """For each entry, the position of its record among all records that `segments.dump` yields."""

    @property
    def last(self) -> int:
        return self.prev + len(self.records)

    def continues(self, index: int, term: int) -> bool:
        """Whether the stretch contains the entry (index, term), or begins right after it.

        If so, the stretch's later entries can be applied to a store whose last applied entry is that one.
        """
        return self.prev <= index <= self.last and self.terms[index - self.prev] == term


class ReadableLog:
    """Reads the WAL in `directory`, and groups its readable entries into stretches. Raises OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.stretches: list[Stretch] = []
        """The runs of consecutive readable entries, oldest first."""
        capacities: dict[str, int] = {}
        for number, record in enumerate(segments.dump(directory)):
            self._add(number, record)
            if record.type == "header":
                capacities[record.file] = record.fields["capacity"]
        self.has_end = False
        """Whether the log's end is intact: nothing indicates that entries are missing after the last stretch."""
        # The newest segment, if there is one, must be undamaged and as large as its header says.
        for sequence in segments.listing(directory).segments[-1:]:
            newest = directory / segments.segment_name(sequence)
            is_intact = all(finding.ok for finding in segments.verify(directory) if finding.file == str(newest))
            self.has_end = is_intact and newest.stat().st_size == capacities.get(str(newest))

    def _add(self, number: int, record: segments.Dumped) -> None:
        """Update the stretches with the WAL's record at position `number`.

        An entry extends the last stretch. A segment's header, a cut (which truncates the log) or a snapshot names the
        entry after which the log goes on. The last stretch is truncated there if it has that entry, and otherwise a new
        stretch begins.
        """
        fields = record.fields
        stretches = self.stretches
        if record.type == "entry":
            stretches[-1].terms.append(fields["term"])
            stretches[-1].records.append(number)
        elif record.type in ("header", "cut", "snapshot"):
            index, term = (fields[f"prev {name}" if record.type == "header" else name] for name in ("index", "term"))
            if stretches and stretches[-1].continues(index, term):
                kept = index - stretches[-1].prev
                del stretches[-1].terms[kept + 1 :], stretches[-1].records[kept:]
            else:
                stretches.append(Stretch(index, [term]))
        if "commit" in fields:
            stretches[-1].commit = fields["commit"]

    @property
    def last(self) -> int:
        """The index of the last entry that is known to have existed."""
        return self.stretches[-1].last if self.stretches else 0

    def entries(self, stretch: Stretch, after: int) -> Iterator[Entry]:
        """The stretch's entries above index `after`."""
        wanted = set(stretch.records[max(0, after - stretch.prev) :])
        for number, record in enumerate(segments.dump(self._directory) if wanted else ()):
            if number in wanted:
                yield Entry(record.fields["term"], record.fields["index"], record.fields["kind"], record.data)
