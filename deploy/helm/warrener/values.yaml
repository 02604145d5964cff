# See docs/operating/helm.md. Every Secret that is named here must exist in the release's namespace.

# The text of the installation file, with the URL, mail server, projects and retention: --set-file installation=FILE.
installation: ""
# Whether applying that file may delete objects or shorten a retention. Give it for one upgrade: --set confirm=true.
confirm: false

image:
  repository: "" # Required. No image is published yet, so build and push services/Dockerfile.
  tag: "" # The default is the chart's appVersion. Append @sha256:… to pin a digest.
  pullPolicy: IfNotPresent
  pullSecrets: [] # Names of Secrets.

# Required: the Secret with the URL postgresql://user:password@host/database?sslmode=verify-full&sslrootcert=FILE.
database: {existingSecret: "", key: url}
# Required: the Secret with the files of `warrener admin broker-users`. Each Pod gets only its own entry: `scheduler`,
# `gateway`, `gossip` or `worker`. Both servers need TLS, unless you set trust_network in `common.settings`.
broker: {existingSecret: ""}

keys:
  # A Secret with the files of `warrener admin keys`, and the gateway's `token`. By default, the chart generates one and
  # keeps it. This is required with `helm template` or Argo CD, which cannot look up the existing keys.
  existingSecret: ""

workflowSecrets:
  existingSecret: "" # Workflows can use each of its entries as secret://NAME.
  items: [] # If set, only these entries are used, such as {key: chat, path: projects/ocean/webhooks/chat}.

# The volume at /data. All workers share it, unless `storage.url` is set. Then only the Kubernetes worker has it.
volume:
  existingClaim: ""
  storageClass: "" # The default is the cluster's default class.
  accessModes: [] # The default is ReadWriteMany, or ReadWriteOnce with `storage.url`.
  size: 20Gi

# The volume that all gateways share for uploads and published results, unless `storage.url` is set. No worker has it.
contents:
  existingClaim: ""
  storageClass: "" # The default is that of `volume`.
  accessModes: [] # The default is those of `volume`.
  size: 20Gi

storage:
  url: "" # s3://BUCKET/PREFIX keeps the files of runs in a bucket, so that no volume is shared.
  existingSecret: "" # Variables such as AWS_ACCESS_KEY_ID and AWS_ENDPOINT_URL, for gateways, workers and the Pods of jobs.

mail:
  # The password for `server.mail` in the installation file.
  existingSecret: ""
  key: password

# Values for all Pods. `scheduler`, `gateway`, `gossip`, `migration`, `kubernetes` and each group in `workers` accept the
# same keys. Their maps are merged into these, and their lists replace these. That includes their defaults below.
common:
  settings: {} # Any of Warrener's settings, such as {log: debug}. They are not stored as secrets.
  env: []
  volumes: []
  volumeMounts: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  serviceAccountName: "" # An existing account. The Kubernetes worker gets a new one by default.
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""
  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: {drop: [ALL]}
  terminationGracePeriodSeconds: 40 # The setting stop_timeout is 10 seconds less.

scheduler:
  replicas: 2
  resources:
    requests: {cpu: 500m}

gateway:
  replicas: 2

# Detects failed workers with Serf, and sends alerts.
gossip:
  replicas: 1

# The Jobs that migrate the tables before Helm changes anything else, and that apply the installation file afterwards.
migration: {}

# Groups of workers, by name. Their jobs run inside the worker's container, and share its resources.
workers:
  default:
    replicas: 2
    kinds: [job, stage, env] # Each kind has `slots` slots, unless it has its own number, as in "env:2".
    settings: {slots: 4}
    resources:
      requests: {cpu: "1", memory: 1Gi}
      limits: {memory: 4Gi}

# A worker for `--target kubernetes`, which runs each job in a Pod of its own. The chart declares that target, unless
# the installation file has a section `targets`, which must then list it.
kubernetes:
  enabled: false
  namespace: "" # Required: an existing namespace for the jobs alone. They need `storage.url` or `config.volume`.
  # Run jobs in the release's namespace instead. The worker can then read the signing keys and the database's URL.
  allowReleaseNamespace: false
  config: {} # The setting target_config. The chart provides runner_image, image_pull_secrets, and volume or storage_secret.
  settings: {slots: 100}

service:
  type: ClusterIP
  port: 8080
  annotations: {}

# Its host and path are those of `server.url` in the installation file.
ingress:
  enabled: false
  className: ""
  tlsSecret: "" # The certificate. Leave it empty only if the controller or a load balancer provides one.
  annotations: {}

# For the Prometheus Operator. Without it, scrape the addresses of the Service NAME-metrics.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
