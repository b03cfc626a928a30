{{- /*
The rules and dashboards expect the labels of ops/prometheus/prometheus.yml: a cluster is a job with "kvorum" in its
name, only `instance` and `member` differ among its targets, and a backup agent has that job in `cluster_job`.
*/ -}}
{{- $job := printf "kvorum/%s/%s" .Release.Namespace (include "kvorum.name" .) -}}
{{- if .Values.monitoring.podMonitor }}
{{- range $component := empty .Values.backup.to | ternary (list "member") (list "member" "backup") }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "kvorum.metadata" (list $ (printf "-%s" $component) $component) | nindent 2 }}
    {{- with $.Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "kvorum.selector" (list $ $component) | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: 15s
      relabelings:
        {{- if eq $component "member" }}
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: replace, targetLabel: member, sourceLabels: [__meta_kubernetes_pod_name]}
        {{- else }}
        - {action: replace, targetLabel: job, replacement: continuous-backup}
        - {action: replace, targetLabel: cluster_job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, replacement: {{ include "kvorum.name" $ }}-backup}
        {{- end }}
        - {action: labeldrop, regex: pod|container|endpoint}
{{- end }}
{{- end }}
{{- if .Values.monitoring.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "kvorum.metadata" (list . "" "monitoring") | nindent 2 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/rules.yml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvorum.metadata" (list . "-dashboards" "monitoring") | nindent 2 }}
    grafana_dashboard: "1"
data:
  {{- range $path, $_ := .Files.Glob "files/*.json" }}
  kvorum-{{ base $path }}: {{ $.Files.Get $path | quote }}
  {{- end }}
{{- end }}
