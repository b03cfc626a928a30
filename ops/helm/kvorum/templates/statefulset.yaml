{{- /* The pod template must not depend on `replicas`, or growing would restart the members. */ -}}
{{- $name := include "kvorum.name" . -}}
{{- $selector := include "kvorum.selector" (list . "member") | fromYaml | toJson -}}
{{- $annotations := deepCopy (.Values.podAnnotations | default dict) -}}
{{- if and .Values.peerTLS.enabled (not .Values.peerTLS.issuerRef) -}}
{{- $_ := set $annotations "kvorum/if-the-peer-secret-is-missing" (include "kvorum.peerSecretCommand" .) -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kvorum.metadata" (list . "" "member") | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-peers
  podManagementPolicy: Parallel  # no member is ready without a quorum
  minReadySeconds: 5
  selector:
    matchLabels: {{ $selector }}
  template:
    metadata:
      labels:
        {{- include "kvorum.podLabels" (list . "member") | nindent 8 }}
      {{- with $annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "kvorum.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 40
      affinity:
        podAntiAffinity:
          {{- if eq .Values.spread "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {{ $selector }}}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector: {matchLabels: {{ $selector }}}
            {{- end }}
      containers:
        - name: kvorum
          {{- include "kvorum.container" . | nindent 10 }}
          command: [kvorum, node]
          args:
            {{- include "kvorum.flags" . | trim | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: KVORUM_INITIAL_CLUSTER
              valueFrom: {configMapKeyRef: {name: {{ $name }}-members, key: initial-cluster}}
            - name: HELM_FORCE_REQUEST  # optional, because a rollback to a chart before 0.9.0 removes the key
              valueFrom: {configMapKeyRef: {name: {{ $name }}-members, key: force-request, optional: true}}
            - {name: KVORUM_FORCE_NEW_CLUSTER_BUMP_REVISION, value: "1000000000"}
            - name: KVORUMCTL_ENDPOINTS
              value: {{ include "kvorum.clientScheme" . }}://$(POD_NAME).{{ include "kvorum.domain" . }}:2379
            {{- include "kvorum.clientEnv" . | trim | nindent 12 }}
          {{- with .Values.restore.envSecret }}
          envFrom: [{secretRef: {name: {{ quote . }}}}]
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            {{- if .Values.native.enabled }}
            - {name: native, containerPort: 2381}
            - {name: watch, containerPort: 2382}
            - {name: broadcast, containerPort: 2383}
            {{- end }}
            - {name: metrics, containerPort: 2384}
          startupProbe:  # allows a day for a restore or a migration of the data
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 43200
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 12
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          {{- if semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
          lifecycle:
            preStop: {sleep: {seconds: 3}}  # until the Service sends no more new connections
          {{- end }}
          resources: {{ .Values.resources | default dict | toJson }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kvorum}
            {{- include "kvorum.clientMounts" . | nindent 12 }}
            {{- if .Values.peerTLS.enabled }}
            - {name: peer-tls, mountPath: /etc/kvorum/peer-tls, readOnly: true}
            {{- end }}
            {{- if .Values.native.curveSecret }}
            - {name: curve, mountPath: /etc/kvorum/curve, readOnly: true}
            {{- end }}
            {{- if .Values.restore.claim }}
            - {name: backup, mountPath: /backup, readOnly: true}
            {{- end }}
            {{- if .Values.restore.keySecret }}
            - {name: restore, mountPath: /etc/kvorum/restore, readOnly: true}
            {{- end }}
      volumes:
        {{- include "kvorum.clientVolumes" . | nindent 8 }}
        {{- if .Values.peerTLS.enabled }}
        - name: peer-tls
          {{- include "kvorum.tlsVolume" (include "kvorum.peerSecret" .) | nindent 10 }}
        {{- end }}
        {{- with .Values.native.curveSecret }}
        - {name: curve, secret: {secretName: {{ quote . }}}}
        {{- end }}
        {{- with .Values.restore.claim }}
        - {name: backup, persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}}
        {{- end }}
        {{- with .Values.restore.keySecret }}
        - {name: restore, secret: {secretName: {{ quote . }}, items: [{key: backup.key, path: backup.key}]}}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: {{ .Values.storage.size }}}}
        {{- with .Values.storage.class }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "kvorum.metadata" (list . "" "member") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $selector }}
