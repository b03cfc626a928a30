"""The console that `kvorumctl ui` serves to the user's own browser (docs/start/console.md).

    browser ──▶ guard ──▶ Flask (app) ──▶ keys, changes, history, cluster, leases ──▶ the client ──▶ the cluster

Each of those five modules has the routes of some pages, and renders them from templates/. The script in static/ fetches
an open page again about once a second, and replaces its element `#live`. So the load depends on the number of visible
tabs, and not on the rate of writes. Reads whose cost depends on the data go through `throttle`.
Deletions and undos share the page of `review`.

It needs the extra `ui`.
"""
