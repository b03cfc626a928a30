"""The source of the dashboards in ops/grafana/. `make docs` generates them, so that panels can share long queries."""
