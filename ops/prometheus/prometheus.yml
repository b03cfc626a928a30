# A Prometheus for a kvorum cluster: /etc/prometheus/prometheus.yml, with rules.yml beside it.
#
# The name of the job has two parts for a reason. The rules and dashboards of kvorum select jobs with "kvorum" in their
# name, and those of etcd select jobs with "etcd" in it. So both work. Several clusters are several jobs.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: kvorum-etcd
    static_configs:
      # The client port of each member, as with etcd. The metrics port (2384), if it is open, has the same page,
      # also while a full disk or a crash loop has closed the client port.
      # The dashboards and alerts get each member's name from its metrics.
      - targets: ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"]
    # For members with TLS. The user prometheus must be able to read the key.
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/clients-ca.pem
    #   cert_file: /etc/prometheus/prometheus.pem
    #   key_file: /etc/prometheus/prometheus.key

  # The agents of continuous backup. This job's name must not contain "kvorum", or they would be taken for members.
  - job_name: continuous-backup
    static_configs:
      - targets: []  # for example ["10.0.0.1:2390"]
        labels: {cluster_job: kvorum-etcd}

# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["10.0.0.9:9093"]
