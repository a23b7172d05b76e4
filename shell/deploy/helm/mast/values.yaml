# "standalone": one broker with a volume. "cluster": three identical pods with volumes; see `core` and `edge`.
mode: standalone

image:
  # Required. If it is empty, build an image and push it to your own registry.
  repository: ""
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# Prefix of all object names. Empty: derived from the release name.
fullnameOverride: ""
clusterDomain: cluster.local
# Also listen on IPv6, for IPv6 and dual-stack clusters.
ipv6: false

# Each listener also takes `servicePort`, if the Service should use a different port. mqtts and wss need tls.secretName.
listeners:
  mqtt: {enabled: true, port: 1883}
  mqtts: {enabled: false, port: 8883}
  ws: {enabled: false, port: 8083}
  wss: {enabled: false, port: 8084}

tls:
  # Secret with tls.crt and tls.key.
  secretName: ""
  # Secret with ca.crt. If set, TLS clients need a certificate signed by that CA.
  clientCASecretName: ""

auth:
  # Accept clients without a user name from anywhere that can reach the Service.
  allowAnonymous: false
  # Secret with the key `passwd`, written by `mast passwd`.
  passwordSecretName: ""

# The MQTT Service. It never exposes the admin port.
service:
  type: ClusterIP
  annotations: {}
  # For NodePort and LoadBalancer. "Local" preserves the client addresses that bans and login limits use.
  externalTrafficPolicy: Local
  loadBalancerSourceRanges: []

# Console, admin API, probes and metrics.
admin:
  port: 18083
  # Secret with tls.crt and tls.key. If set, the port serves only HTTPS. Admin commands inside a pod also need
  # ca.crt in the Secret, and the name localhost in the certificate.
  tlsSecretName: ""

metrics:
  # Secret with the key `token`. If set, /metrics requires that bearer token. Otherwise it omits tenants' series.
  tokenSecretName: ""
  serviceMonitor:
    # Needs the Prometheus Operator.
    enabled: false
    labels: {}
    interval: 30s
    # Required with admin.tlsSecretName, for example {serverName: ..., ca: {secret: {name: ..., key: ca.crt}}}.
    tlsConfig: {}

shutdown:
  # Time that a terminating broker keeps accepting clients, so that load balancers can remove it first.
  delaySeconds: 5
  # Time from SIGTERM to exit (node.drain_timeout).
  drainSeconds: 30

# Sections of mast.toml, as YAML. With separate edges, core nodes receive only the keys that apply to them.
config:
  node:
    # mast's default is one shard per CPU core of the machine, regardless of the pod's CPU request.
    shards: 2

# For pods that serve clients: Secrets to mount at /etc/mast-secrets/<name>, and additional environment variables.
# Other core pods get the AWS_* variables too, and the Secrets whose files those name, for a restore from S3.
extraSecrets: []
extraEnv: []

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

# standalone, core and edge also take podAnnotations, podLabels, nodeSelector, tolerations, affinity,
# topologySpreadConstraints, priorityClassName, extraVolumes and extraVolumeMounts.
# mast sheds load as it approaches the memory limit.
# A core node's nats-server gets a share of that limit as GOMEMLIMIT: 50%, or 80% with separate edges.
standalone:
  # An empty storageClass selects the default class.
  storage: {size: 10Gi, storageClass: ""}
  resources:
    requests: {cpu: 250m, memory: 1Gi}
    limits: {memory: 1Gi}

cluster:
  # Secret with the key `secret`: a cluster token, which turns on mutual TLS between nodes, or a plain secret of at least
  # 16 characters, which does not. Empty: a token is generated at installation, and upgrades keep the installed value.
  secretName: ""
  # Secret with tls.crt, tls.key and ca.crt, to use your own certificates between nodes.
  tlsSecretName: ""
  routePort: 6222
  leafPort: 7422

# The pods that store the data. Without separate edges, they also serve the clients.
core:
  replicas: 3
  # Allow twice config.cluster.max_bytes (8 GiB by default) plus 1 GiB.
  storage: {size: 20Gi, storageClass: ""}
  # "required", "preferred" or "none": whether replicas run on different machines. `affinity` replaces it.
  antiAffinity: required
  # Pause in a rolling update between a core node becoming ready and the restart of the next.
  minReadySeconds: 60
  # "OnDelete": a changed pod is replaced only when you delete it. Use it to apply a fix while a core node is down.
  updateStrategy: RollingUpdate
  # Admission policies that pause a rolling update while another core node is down. They are cluster-wide objects:
  # set false if you have rights only in the namespace. "auto": on for a new release; an upgrade keeps the state.
  admissionPolicy: auto
  disruptionBudget: true
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}

# Separate pods that serve the clients and store nothing.
edge:
  # "auto": an upgrade keeps the installed layout. A new release, and `helm template`, have separate edges only if
  # another value under `edge` is changed or cluster.secretName is set. A change interrupts all clients.
  enabled: auto
  # "StatefulSet": edges keep their names. "Deployment": an update starts each new edge before it stops an old one.
  # "auto": the installed kind; without one, or under `helm template`, Deployment. A change replaces all edges at once.
  kind: auto
  # "auto" is 2. null leaves the count to an autoscaler.
  replicas: auto
  antiAffinity: preferred
  minReadySeconds: 10
  disruptionBudget: true
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 1Gi}
