# Required: your build of packaging/Containerfile, with its tag.
image: ""
imagePullSecrets: []

# Required: three values of the label topology.kubernetes.io/zone. Never change them or their order.
zones: []
# Pods advertise names in this domain. All other cells must resolve and reach them.
clusterDomain: cluster.local

# The number of shards of a new cell: a power of two, or 0 for the default, which is one.
shards: 0

store:
  nodesPerZone: 1
  storage: 100Gi
  # Empty: the default class. It must have `volumeBindingMode: WaitForFirstConsumer`.
  storageClass: ""
  # Unless you set `limits.memory`, a new release takes the request as its limit, and an upgrade keeps
  # what the nodes have. A node plans with its limit, or else with the memory of its whole machine.
  resources:
    requests: { cpu: "2", memory: 4Gi }
  tolerations: []
  # Further settings in TOML, from docs/reference/settings.md.
  config: ""

# The Redis protocol, at the Service RELEASE-redis. Clients need TLS, and as their password an
# API key or the file redis-password of the stores' Secret.
redis:
  # Needs the files redis.pem and redis.key in the stores' Secret.
  enabled: false

gateway:
  # 0 for a further cell, until `switchboard cell add` has added it.
  replicas: 3
  resources:
    requests: { cpu: "1", memory: 1Gi }
  tolerations: []
  # Further settings in TOML, from docs/reference/settings.md.
  config: ""
  chatConfig: ""
  # An OpenID provider that signs login tokens. Empty: login-key.pub in the gateways' Secret.
  authIssuer: ""
  # The `aud` of your application's login tokens. Required with `authIssuer`.
  authAudience: ""
  service:
    type: LoadBalancer
    annotations: {}
    port: 443
    # Also serve QUIC on this port. The load balancer must support TCP and UDP together.
    quic: false

# Where attachments and the backups for recovery lie. Without a bucket or a claim, both are refused.
# All cells need the same.
attachments:
  s3:
    url: ""
    bucket: ""
    region: us-east-1
    # The secret of this access key is the file s3-secret in the gateways' Secret.
    accessKeyId: ""
    # Or true, if that Secret has the file s3-credentials, in the format of ~/.aws/credentials.
    credentialsFile: false
    # Or a role, which the gateways assume with a token of an existing service account.
    webIdentity: { roleArn: "", stsUrl: "", serviceAccount: default, audience: sts.amazonaws.com }
  # Or the name of a PersistentVolumeClaim with the mode ReadWriteMany.
  claim: ""

backup:
  # The name of a PersistentVolumeClaim that no store node uses. Empty: no backups are made.
  claim: ""
  schedule: "17 3 * * *"
  keep: 7
  # A backup that takes longer is ended, so that the next one can start.
  deadlineSeconds: 21600

operator:
  # A pod with the operator's certificate, for `kubectl exec`.
  enabled: true
