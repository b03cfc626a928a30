# The Prometheus that scrapes the cluster: ops/prometheus/prometheus.yml. `timeInterval` is its scrape_interval.
# It has a name of its own and is not the default, so it leaves the existing data sources alone.
apiVersion: 1
datasources:
  - name: kvorum
    uid: kvorum
    type: prometheus
    access: proxy
    url: http://127.0.0.1:9090
    jsonData:
      timeInterval: 15s
