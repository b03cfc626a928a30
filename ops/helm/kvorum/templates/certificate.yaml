{{- with .Values.peerTLS.issuerRef -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kvorum.metadata" (list $ "-peer" "member") | nindent 2 }}
spec:
  secretName: {{ include "kvorum.peerSecret" $ | quote }}
  issuerRef: {{ toJson . }}
  commonName: {{ include "kvorum.name" $ }}-peer
  dnsNames: ["*.{{ include "kvorum.domain" $ }}"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256}
{{- end }}
