{{- /*
The hook, which asks the members whether the values take effect (kvorum/ctl/cluster/release_check.py). Takes (list $ EVENT).
A rollback restores nothing, so its `restore.from` is one that was left over. So is its `forceNewCluster`: a member
that has had a leader since ignores it, if it has a time.
*/ -}}
{{- define "kvorum.shrinkCheck" -}}
{{- $event := last . -}}
{{- with first . -}}
{{- $settings := include "kvorum.allSettings" . | fromYaml -}}
{{- $options := dict -}}
{{- if and (get $settings "initial-backup") (not (hasSuffix "rollback" $event)) -}}
{{- $_ := set $options "RESTORE_FROM" (get $settings "initial-backup") -}}
{{- $_ := set $options "RESTORE_POINT" (get $settings "initial-backup-point") -}}
{{- end -}}
{{- if hasPrefix "pre" $event -}}
{{- $isUndated := hasSuffix " 0" (include "kvorum.forceRequest" .) -}}
{{- if and (not (include "kvorum.earlierForceRequest" .)) (or (eq $event "pre-upgrade") $isUndated) -}}
{{- $_ := set $options "FORCED" .Values.forceNewCluster -}}
{{- end -}}
{{- else -}}
{{- $_ := set $options "WAIT" "60" -}}
{{- $_ := set $options "APPLIED" "true" -}}
{{- end -}}
backoffLimit: 0
activeDeadlineSeconds: 300
ttlSecondsAfterFinished: 3600
template:
  metadata:
    labels:
      {{- include "kvorum.podLabels" (list . "shrink-check") | nindent 6 }}
    {{- with .Values.podAnnotations }}
    annotations:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  spec:
    {{- include "kvorum.pod" . | nindent 4 }}
    restartPolicy: Never
    containers:
      - name: check
        {{- include "kvorum.container" . | nindent 8 }}
        command: [kvorumctl, member, can-scale]
        args: [{{ include "kvorum.name" . | quote }}, {{ include "kvorum.domain" . }}, {{ quote .Values.replicas }}]
        env:
          {{- range $name, $value := $options }}
          {{- if $value }}
          - {name: CHECK_{{ $name }}, value: {{ quote $value }}}
          {{- end }}
          {{- end }}
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          limits: {cpu: "1", memory: 256Mi}
{{- end -}}
{{- end -}}
{{- /* Events with the same check share a Job. */ -}}
{{- $events := dict -}}
{{- range list "pre-upgrade" "pre-rollback" "post-install" "post-upgrade" "post-rollback" -}}
{{- $spec := include "kvorum.shrinkCheck" (list $ .) -}}
{{- $_ := set $events $spec (append (get $events $spec | default list) .) -}}
{{- end -}}
{{- range $spec, $hooks := $events }}
---
{{- /* A Job cannot be changed. The hash in its name lets `kubectl apply`, which ignores hooks, create another. */}}
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kvorum.metadata" (list $ (printf "-shrink-check-%s" (sha256sum $spec | trunc 6)) "shrink-check") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ join "," $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- $spec | nindent 2 }}
{{- end }}
