{{- /*
What may change without a restart of the pods. The list is read at each start of a container, as a variable: a mounted
file could lag behind, and an empty member with a shorter list could found a second cluster.
*/ -}}
{{- $members := list -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvorum.metadata" (list . "-members" "member") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep  # like the volumes; volume-checks.yaml reads it
data:
  storage: {{ include "kvorum.storage" . | quote }}
  {{- range until (int .Values.replicas) }}
  {{- $pod := printf "%s-%d" (include "kvorum.name" $) . }}
  {{- $url := include "kvorum.peerURL" (list $ $pod) }}
  {{- $members = append $members (printf "%s=%s" $pod $url) }}
  {{ $pod }}.toml: ""  # the pods of charts before 0.9.0 need it to restart during the upgrade
  {{- end }}
  force-request: {{ include "kvorum.forceRequest" . | quote }}
  initial-cluster: {{ join "," $members | quote }}
