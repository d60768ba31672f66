# The image that deploy/container/Containerfile builds, in a registry of yours.
image:
  repository: rondel
  tag: ""                       # the chart's appVersion if empty
  pullPolicy: IfNotPresent
imagePullSecrets: []

# How many nodes there are. Nodes that you add later own nothing until `rondel cluster commit`. Before you take one away, let
# it leave: `rondel cluster leave rondel-3`.
replicas: 3
# How many the cluster begins with. It stays as it is.
founders: 3

storage:
  size: 20Gi
  className: ""                 # the default class if empty

resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

# A secret with tls.crt and tls.key. Without one, the nodes have certificates of the cluster's own authority. One of yours has to
# be for *.rondel-nodes.default.svc too, for the release rondel in the namespace default: by these names the nodes find each other.
tls:
  secretName: ""
  clientCertificates: false     # whether users log in with certificates of the authority in the secret's ca.crt

# A secret with username, password and ca.crt: without it no node can join, or come back without its volume, once security is
# closed. The user needs `rondel.view` and `rondel.administer`, and ca.crt is what `rondel security ca` prints, or the authority of
# tls.crt. Leave it out for a new cluster, which knows no users yet.
login:
  secretName: ""

# Keys of the configuration, dotted (`store.cache_bytes: 512MiB`) or nested (`store: {cache_bytes: 512MiB}`): see
# `rondel config describe`. An unknown key is an error.
settings: {}

# More of the nodes' environment.
env: []

# Whoever reaches a node's admin listener can change the cluster, until `rondel security` is on. So only the nodes reach it,
# and those that are named here, as in a NetworkPolicy: Prometheus, say.
networkPolicy:
  enabled: true
  adminFrom: []

podAnnotations: {}
nodeSelector: {}
tolerations: []
