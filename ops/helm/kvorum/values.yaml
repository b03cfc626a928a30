# The manual's page docs/install/kubernetes.md explains these values. "Fixed" ones cannot change after the installation.
# Those in comments are optional. An empty text is refused as a mistake, so omit what you do not need.
replicas: 3
image:
  repository: localhost/kvorum
  # tag: 1.2.3              # default: the chart's version; TAG@sha256:... pins a digest
  pullPolicy: IfNotPresent
  pullSecrets: []           # names of Secrets
storage:
  size: 16Gi
  # class: NAME             # fixed
resources:
  requests: {cpu: 100m, memory: 512Mi}
  limits: {memory: 1Gi}
settings:                   # any of docs/reference/configuration.md that the chart does not set
  auto-reclaim: true

peerTLS:
  enabled: true             # fixed
  # secret: NAME            # has tls.crt, tls.key and ca.crt; default: NAME-peer-tls
  issuerRef: {}             # lets cert-manager create the Secret, such as {kind: Issuer, name: my-ca}
clientTLS:
  # secret: NAME            # has tls.crt, tls.key and ca.crt
  requireCertificates: false
rootPassword:
  # secret: NAME
  key: password
native:
  enabled: false            # opens the ports of kvorum's own clients
  # curveSecret: NAME       # has cluster.key_secret, and the clients' NAME.key

backup:
  # to: s3://BUCKET/PREFIX  # or a directory in the claim
  # claim: NAME
  # envSecret: NAME         # has the AWS_ variables
  args: []                  # such as [--retention=30d]
restore: {}                 # to clear it with --reuse-values, make all five empty
  # from: s3://BUCKET/PREFIX  # or a directory or snapshot file in the claim
  # point: 1234             # a revision, or a time such as 2026-12-26T14:05:00Z; default: the newest
  # claim: NAME
  # envSecret: NAME
  # keySecret: NAME         # has backup.key, for an encrypted archive
forceNewCluster: ""         # the pod that continues alone, once, after the loss of the majority; empty for none

monitoring:
  podMonitor: false
  alerts: false             # these two cover all clusters, so enable them in one release
  dashboards: false
  labels: {}                # by which your Prometheus selects monitors and rules

clusterDomain: cluster.local  # fixed
user: 65532
openShift: false            # leaves the user to OpenShift; detected, except by `helm template`
spread: preferred           # `required` never puts two members on one node
# serviceAccountName: NAME
# priorityClassName: NAME
nodeSelector: {}
tolerations: []
podLabels: {}
podAnnotations: {}
