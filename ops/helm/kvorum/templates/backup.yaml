{{- if .Values.backup.to -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "kvorum.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}  # the next agent continues without a gap
  selector:
    matchLabels:
      {{- include "kvorum.selector" (list . "backup") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kvorum.podLabels" (list . "backup") | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "kvorum.container" . | nindent 10 }}
          command: [kvorumctl, backup, run]
          args:
            - "--metrics-listen=[$(POD_IP)]:2390"  # the brackets suit both kinds of address
            {{- range .Values.backup.args }}
            - {{ quote . }}
            {{- end }}
            - {{ include "kvorum.backupPlace" .Values.backup.to | quote }}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: KVORUMCTL_ENDPOINTS
              value: {{ include "kvorum.clientScheme" . }}://{{ include "kvorum.clientHost" . }}:2379
            {{- include "kvorum.clientEnv" . | trim | nindent 12 }}
          {{- with .Values.backup.envSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: metrics, containerPort: 2390}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{ .Values.resources | default dict | toJson }}
          volumeMounts:
            {{- include "kvorum.clientMounts" . | nindent 12 }}
            {{- if .Values.backup.claim }}
            - {name: backup, mountPath: /backup}
            {{- end }}
      volumes:
        {{- include "kvorum.clientVolumes" . | nindent 8 }}
        {{- with .Values.backup.claim }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
{{- end }}
