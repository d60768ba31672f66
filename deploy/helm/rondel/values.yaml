# The image built from deploy/container/Containerfile, in your own registry.
image:
  repository: rondel
  tag: ""                       # the chart's appVersion if empty
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes. New pods get their share of the data, and pods hand it off before they are removed.
# 0 pauses the cluster: resume it with at least its previous size. To reinstall a release on its old volumes, give its old size.
replicas: 3
# Deprecated and ignored: a new cluster begins with all its pods.
founders: 3

zones:
  # Before Kubernetes 1.35, a pod learns its zone only by reading its Node. This creates a ClusterRole for that.
  # In 1.34, the API server's feature gate PodTopologyLabelsAdmission works too.
  readNodes: false
  # Whether a pod stays pending rather than crowd a zone. All machines must then have a zone.
  required: false

storage:
  size: 20Gi                    # to change it, see "Growing the volumes" in docs/operating/kubernetes.md
  className: ""                 # the default class if empty

# The limit covers the default caches, search, and 12 script workers: see docs/operating/production.md. 2Gi is enough without
# search, jobs and scripts. With cgroup v2, reaching the limit kills the node together with its workers, unless the kubelet has
# `singleProcessOOMKill: true`. A pod that requests less than it uses is among the first to be evicted.
resources:
  requests:
    cpu: 500m
    memory: ""                  # half the limit if empty, since a node sizes its caches and buffers by the limit
  limits: {memory: 6Gi}

# A secret with tls.crt and tls.key. Without it, the cluster's own CA issues the certificates. Nodes find each other by DNS name, so
# yours must also cover *.rondel-nodes.default.svc (for the release rondel in the namespace default), or each pod
# (rondel-0.rondel-nodes, ...). The shorter *.rondel-nodes matches nothing. Inside a pod, `rondel kv` then needs RONDEL_CA, and one
# of these names in --hosts.
tls:
  secretName: ""
  clientCertificates: false     # whether users authenticate with certificates of the CA in the secret's ca.crt

# A secret with username, password and ca.crt. Once security is on, a new or emptied pod needs it to join, and so do the chart's jobs.
# The user needs `rondel.view`, `rondel.administer` and, to scale down, `rondel.operate`. ca.crt is the output of `rondel security ca`,
# or the CA that issued tls.crt. Omit the secret for a new cluster, which has no users yet.
login:
  secretName: ""

# A secret whose entries appear in /etc/rondel/webhooks, for the files of webhooks.NAME and s3_remotes.NAME. Settings
# become environment variables, so NAME can't have a hyphen.
webhooks:
  secretName: ""

# Whether the nodes listen for S3 clients, on port 8080. Run `rondel s3 enable` once afterwards.
s3:
  enabled: false
  keySecretName: ""             # a secret with s3.keys, the master keys from `rondel s3 key generate`

# Whether the nodes listen for DynamoDB clients, on port 8000. Run `rondel dynamodb enable` once afterwards.
dynamodb:
  enabled: false

# Keys of the configuration, dotted (`store.cache_bytes: 512MiB`) or nested (`store: {cache_bytes: 512MiB}`): see
# `rondel config describe`. An unknown key is an error.
settings: {}

# Additional environment variables for the nodes.
env: []

# Until `rondel security` is on, any client of an admin listener can change the cluster. So only the nodes and jobs can reach it, and
# the peers listed here in NetworkPolicy syntax, such as Prometheus.
networkPolicy:
  enabled: true
  adminFrom: []
  # The peers that can reach the Protocol Buffers and HTTP listeners, which need no login until security is enforced.
  # If the list is empty, every pod can.
  clientsFrom: []

backup:
  schedule: ""                  # in cron syntax, such as "0 * * * *"; no backups if empty
  url: ""                       # s3://BUCKET/PREFIX, or else:
  claimName: ""                 # an existing volume claim, for this release alone
  keep: 30d
  envSecretName: ""             # a secret with AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
  keySecretName: ""             # a secret with backup.keys, from `rondel backup key generate`
  restore: false                # suspends the schedule, and restores the latest backup
  extraVolumes: []              # such as one for AWS_CA_BUNDLE
  extraVolumeMounts: []

# Resources for Prometheus's operator.
prometheus:
  podMonitor: false
  rules: false                  # they cover all clusters that a Prometheus scrapes, so enable them in one release
  labels: {}                    # the labels by which your Prometheus selects both
  loginSecretName: ""           # like login.secretName, for a user with `rondel.view`

# The pods that scale down, back up, restore and test.
jobs:
  # If false, decommission pods yourself before you lower `replicas`. `helm rollback` runs the job of the revision that it
  # restores. A tool that only renders the chart, such as Argo CD, runs it before every sync, and can't check the size with which
  # you resume a paused cluster.
  scaleDown: true
  podLabels: {}                 # such as one that keeps a service mesh's sidecar away
  resources: {}                 # if empty, they request 100m and 128Mi, and are limited to 1Gi

service:
  type: ClusterIP
  annotations: {}

# How long your Services and load balancers need to notice that a pod has come or gone.
drainSeconds: 5
# A stopping pod may spend all but a minute of this time waiting for another pod to receive its data.
terminationGracePeriodSeconds: 600

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
affinity: {}                    # pods avoid each other's machines unless this has a podAntiAffinity
topologySpreadConstraints: []   # replaces the spreading over zones
extraVolumes: []
extraVolumeMounts: []

# Each replaces its default, which meets the Pod Security Standard "restricted" with the user and group 10001. On OpenShift, set
# `podSecurityContext: {runAsNonRoot: true}`.
podSecurityContext: {}
securityContext: {}
