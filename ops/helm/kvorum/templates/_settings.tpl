{{/* The settings that follow from the chart's values, as YAML. Kubernetes expands $(POD_NAME). */}}
{{- define "kvorum.settings" -}}
{{- $host := printf "$(POD_NAME).%s" (include "kvorum.domain" .) -}}
name: $(POD_NAME)
data-dir: /var/lib/kvorum/data
auto-join: true
listen-peer-urls: {{ include "kvorum.peerScheme" . }}://0.0.0.0:2380
initial-advertise-peer-urls: {{ include "kvorum.peerURL" (list . "$(POD_NAME)") }}
listen-client-urls: {{ include "kvorum.clientScheme" . }}://0.0.0.0:2379
advertise-client-urls: {{ include "kvorum.clientScheme" . }}://{{ $host }}:2379
listen-metrics-urls: http://0.0.0.0:2384
{{- if .Values.peerTLS.enabled }}
peer-cert-file: /etc/kvorum/peer-tls/tls.crt
peer-key-file: /etc/kvorum/peer-tls/tls.key
peer-trusted-ca-file: /etc/kvorum/peer-tls/ca.crt
{{- /*
A peer is identified by the name in its certificate, so the CA may also sign for others. Its address is not checked:
reverse DNS lags behind a new pod, and a proxy or NAT hides the address.
*/}}
peer-cert-allowed-hostname: {{ include "kvorum.name" . }}-0.{{ include "kvorum.domain" . }}
peer-skip-client-san-verification: true
{{- end }}
{{- if .Values.clientTLS.secret }}
cert-file: /etc/kvorum/client-tls/tls.crt
key-file: /etc/kvorum/client-tls/tls.key
{{- end }}
{{- if .Values.clientTLS.requireCertificates }}
trusted-ca-file: /etc/kvorum/client-tls/ca.crt
client-cert-auth: true
{{- end }}
{{- if .Values.rootPassword.secret }}
root-password-file: /etc/kvorum/root/password
{{- end }}
{{- if .Values.native.enabled }}
{{- range $kind, $port := dict "native" 2381 "watch" 2382 "broadcast" 2383 }}
listen-{{ $kind }}-url: tcp://0.0.0.0:{{ $port }}
advertise-{{ $kind }}-url: tcp://{{ $host }}:{{ $port }}
{{- end }}
{{- end }}
{{- if .Values.native.curveSecret }}
native-curve-secret-key: /etc/kvorum/curve/cluster.key_secret
native-curve-allowed-keys: /etc/kvorum/curve
{{- end }}
{{- with .Values.restore.from }}
initial-backup: {{ include "kvorum.backupPlace" . | quote }}
{{- end }}
{{- with .Values.restore.point }}
initial-backup-point: {{ include "kvorum.text" . | quote }}
{{- end }}
{{- if .Values.restore.keySecret }}
initial-backup-key-file: /etc/kvorum/restore/backup.key
{{- end }}
{{- end -}}

{{/* Helm reads numbers as floats, and would print a large one with an exponent. */}}
{{- define "kvorum.text" -}}
{{ kindIs "float64" . | ternary (int64 .) . }}
{{- end -}}

{{/* The settings above and the user's, as YAML with text values. */}}
{{- define "kvorum.allSettings" -}}
{{- $own := include "kvorum.settings" . | fromYaml -}}
{{- $reserved := list "initial-cluster" "initial-cluster-state" "discovery-srv" "force-new-cluster" "wal-dir" "config-file" -}}
{{- range $name, $value := .Values.settings -}}
{{- if or (hasKey $own $name) (has $name $reserved) -}}
{{- fail (printf "settings.%s: the chart manages this setting, so remove it" $name) -}}
{{- end -}}
{{- end -}}
{{- range $name, $value := merge $own (.Values.settings | default dict) }}
{{- $isCleared := and (eq $name "compatible-with") (eq (toString $value) "") -}}
{{- if not (or (kindIs "invalid" $value) $isCleared) }}
{{ $name }}: {{ include "kvorum.text" $value | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The flags of `kvorum node`. */}}
{{- define "kvorum.flags" -}}
{{- range $name, $value := include "kvorum.allSettings" . | fromYaml }}
- {{ printf "--%s=%s" $name $value | quote }}
{{- end }}
{{- end -}}
