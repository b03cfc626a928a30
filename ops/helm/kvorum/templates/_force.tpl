{{/*
The request of `forceNewCluster` that the release already has, if it names the same pod. Charts before 0.9.0 recorded no
time, so theirs counts as long past.
*/}}
{{- define "kvorum.earlierForceRequest" -}}
{{- $members := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" (include "kvorum.name" .)) -}}
{{- $request := dig "data" "force-request" "" $members -}}
{{- if hasPrefix (printf "%s " .Values.forceNewCluster) $request -}}
{{- $request -}}
{{- else if dig "data" (printf "%s.toml" .Values.forceNewCluster) "" $members -}}
{{- .Values.forceNewCluster }} 1
{{- end -}}
{{- end -}}

{{/*
`forceNewCluster` as "POD TIME", which that member answers once (cluster/startup/force_request.py). Later upgrades keep
the time. `helm template` cannot look it up, and so gives 0: a new time in each rendering would be a new request.
*/}}
{{- define "kvorum.forceRequest" -}}
{{- if .Values.forceNewCluster -}}
{{- $members := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" (include "kvorum.name" .)) -}}
{{- $time := empty $members | ternary "0" (unixEpoch now) -}}
{{- include "kvorum.earlierForceRequest" . | default (printf "%s %s" .Values.forceNewCluster $time) -}}
{{- end -}}
{{- end -}}
