"""Parses a page of metrics in Prometheus's text format."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from prometheus_client.samples import Sample


def samples(page: bytes) -> list[Sample]:
    """The samples on the page, each with its `name`, `labels` and `value`. Raises ValueError for another format."""
    from prometheus_client.parser import text_string_to_metric_families  # imported lazily to keep startup fast

    return [sample for family in text_string_to_metric_families(page.decode()) for sample in family.samples]
