# The manual's page docs/install/kubernetes.md explains these values. "Fixed" ones cannot change after the installation.
replicas: 3
image:
  repository: localhost/kvorum
  tag: ""                   # default: the chart's version; TAG@sha256:... pins a digest
  pullPolicy: IfNotPresent
  pullSecrets: []           # names of Secrets
storage: {size: 16Gi, class: ""}  # the class is fixed
resources:
  requests: {cpu: 100m, memory: 512Mi}
  limits: {memory: 1Gi}
settings:                   # any of docs/reference/configuration.md that the chart does not set
  auto-reclaim: true

peerTLS:
  enabled: true             # fixed
  secret: ""                # has tls.crt, tls.key and ca.crt; default: NAME-peer-tls
  issuerRef: {}             # lets cert-manager create the Secret, such as {kind: Issuer, name: my-ca}
clientTLS:
  secret: ""                # has tls.crt, tls.key and ca.crt
  requireCertificates: false
rootPassword: {secret: "", key: password}
native:
  enabled: false            # opens the ports of kvorum's own clients
  curveSecret: ""           # has cluster.key_secret, and the clients' NAME.key

backup:
  to: ""                    # s3://BUCKET/PREFIX, or a directory in the claim
  claim: ""
  envSecret: ""             # has the AWS_ variables
  args: []                  # such as [--retention=30d]
restore:
  from: ""                  # s3://BUCKET/PREFIX, or a directory or snapshot file in the claim
  point: ""                 # a revision, or a time such as 2026-12-26T14:05:00Z; default: the newest
  claim: ""
  envSecret: ""
  keySecret: ""             # has backup.key, for an encrypted archive
forceNewCluster: ""         # the pod that continues alone after the loss of the majority

monitoring:
  podMonitor: false
  alerts: false             # these two cover all clusters, so enable them in one release
  dashboards: false
  labels: {}                # by which your Prometheus selects monitors and rules

clusterDomain: cluster.local  # fixed
user: 65532
openShift: false            # leaves the user to OpenShift; detected, except by `helm template`
spread: preferred           # `required` never puts two members on one node
serviceAccountName: ""
priorityClassName: ""
nodeSelector: {}
tolerations: []
podLabels: {}
podAnnotations: {}
