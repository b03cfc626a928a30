"""The source of the dashboards in ops/grafana/, and their preview.

`make docs` generates the dashboards, so that panels can share long queries. preview.py draws one without Grafana.
"""
