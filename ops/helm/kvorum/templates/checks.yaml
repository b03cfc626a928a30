{{- /* Refuses values that contradict each other. A schema could too, but its errors would not name the cause. */ -}}
{{- with .Values -}}
{{- if and (not .peerTLS.enabled) (or .peerTLS.secret .peerTLS.issuerRef) -}}
{{- fail "peerTLS.secret and peerTLS.issuerRef need peerTLS.enabled" -}}
{{- end -}}
{{- if and .peerTLS.issuerRef (not .peerTLS.issuerRef.name) -}}
{{- fail "peerTLS.issuerRef needs the name of the issuer" -}}
{{- end -}}
{{- if and .clientTLS.requireCertificates (not .clientTLS.secret) -}}
{{- fail "clientTLS.requireCertificates needs clientTLS.secret" -}}
{{- end -}}
{{- if and .native.curveSecret (not .native.enabled) -}}
{{- fail "native.curveSecret needs native.enabled" -}}
{{- end -}}
{{- if and .native.enabled .clientTLS.secret (not .native.curveSecret) -}}
{{- fail "native.enabled with clientTLS.secret needs native.curveSecret, or the native ports would bypass TLS" -}}
{{- end -}}
{{- range $section, $key := dict "backup" "to" "restore" "from" -}}
{{- $values := get $.Values $section -}}
{{- $place := get $values $key -}}
{{- if and (not $place) (or $values.claim $values.envSecret $values.args $values.keySecret $values.point) -}}
{{- fail (printf "%s.%s is empty, so the other values of %s would have no effect" $section $key $section) -}}
{{- else if and (hasPrefix "s3://" $place) $values.claim -}}
{{- fail (printf "%s.%s is a bucket, so remove %s.claim" $section $key $section) -}}
{{- else if and $place (not (hasPrefix "s3://" $place)) (or (not $values.claim) (contains "://" $place)) -}}
{{- fail (printf "%s.%s must be s3://BUCKET/PREFIX, or a path in the volume that %s.claim names" $section $key $section) -}}
{{- end -}}
{{- end -}}
{{- $absolute := "^([0-9]+|[-0-9a-fA-F]+(:[0-9]+)+|@[0-9.]+|[0-9]{4}-[0-9]{2}-[0-9]{2}[Tt ][0-9:.,]+ ?([Zz]|[+-][0-9:]+|[A-Za-z][-A-Za-z/_]{2,}))$" -}}
{{- if and .restore.point (not (regexMatch $absolute (include "kvorum.text" .restore.point))) -}}
{{- fail "restore.point must be a revision, HISTORY:REVISION, or a time with its date and its zone, such as 2026-12-26T14:05:00Z" -}}
{{- end -}}
{{- range $label, $own := include "kvorum.selector" (list $ "") | fromYaml -}}
{{- if and (hasKey ($.Values.podLabels | default dict) $label) (ne (get $.Values.podLabels $label) (toString $own)) -}}
{{- fail (printf "podLabels: the chart selects its pods by %s, so remove that label" $label) -}}
{{- end -}}
{{- end -}}
{{- $name := include "kvorum.name" $ -}}
{{- $pods := list "" -}}
{{- range until (int .replicas) -}}
{{- $pods = append $pods (printf "%s-%d" $name .) -}}
{{- end -}}
{{- if not (has .forceNewCluster $pods) -}}
{{- fail (printf "forceNewCluster must be one of the pods %s-0 to %s-%d" $name $name (sub .replicas 1)) -}}
{{- end -}}
{{- if and .forceNewCluster (regexMatch "^v?0\\.[0-8]\\." (.image.tag | default "")) -}}
{{- fail "forceNewCluster has no effect on an image before 0.9.0, so use the chart of that release" -}}
{{- end -}}
{{- end -}}
