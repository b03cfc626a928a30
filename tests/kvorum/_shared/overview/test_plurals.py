"""The overview of a cluster has no "1 leases"."""

from kvorum._shared.overview.survey import Survey
from kvorum._shared.overview.tables import view
from tests.support.surveys import seen


def test_one_of_each_is_singular() -> None:
    survey = Survey(0xC1, [seen(1, metrics={"kvorum_leases": 1, "etcd_debugging_mvcc_watcher_total": 1})])
    shown = view(survey, survey)
    assert "   1 member   " in shown.title
    assert shown.facts[0].endswith("1 lease   1 watcher")
