{{- define "kvorum.shrinkCheck" -}}
backoffLimit: 0
activeDeadlineSeconds: 300
ttlSecondsAfterFinished: 3600
template:
  metadata:
    labels:
      {{- include "kvorum.podLabels" (list . "shrink-check") | nindent 6 }}
  spec:
    {{- include "kvorum.pod" . | nindent 4 }}
    restartPolicy: Never
    containers:
      - name: check
        {{- include "kvorum.container" . | nindent 8 }}
        command: [kvorumctl, member, can-scale]
        args: [{{ include "kvorum.name" . | quote }}, {{ include "kvorum.domain" . }}, {{ quote .Values.replicas }}]
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {cpu: "1", memory: 256Mi}
{{- end -}}
{{- /* A Job cannot be changed. The hash in its name lets `kubectl apply`, which ignores hooks, create another. */ -}}
{{- $spec := include "kvorum.shrinkCheck" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kvorum.metadata" (list . (printf "-shrink-check-%s" (sha256sum $spec | trunc 6)) "shrink-check") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- $spec | nindent 2 }}
