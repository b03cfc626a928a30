apiVersion: v1
kind: Service
metadata:
  {{- include "kvorum.metadata" (list . "" "member") | nindent 2 }}
spec:
  ipFamilyPolicy: PreferDualStack
  selector:
    {{- include "kvorum.selector" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client, appProtocol: tcp}
    {{- if .Values.native.enabled }}
    - {name: native, port: 2381, targetPort: native, appProtocol: tcp}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kvorum.metadata" (list . "-peers" "member") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # members must find each other to become ready
  ipFamilyPolicy: PreferDualStack
  selector:
    {{- include "kvorum.selector" (list . "member") | nindent 4 }}
  ports:
    - {name: client, port: 2379, appProtocol: tcp}
    - {name: peer, port: 2380, appProtocol: tcp}
    {{- if .Values.native.enabled }}
    - {name: native, port: 2381, appProtocol: tcp}
    - {name: watch, port: 2382, appProtocol: tcp}
    - {name: broadcast, port: 2383, appProtocol: tcp}
    {{- end }}
    - {name: metrics, port: 2384, appProtocol: http}
