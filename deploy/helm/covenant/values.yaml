# docs/operating/kubernetes.md shows how to use this chart. Below, NAME is the release's name, with "-covenant" at its
# end unless it contains that word.

image:
  # Where you have pushed the images of deploy/Containerfile. Required.
  repository: ""
  # The default is the chart's version. Backups, maintenance and the chart's etcd use this tag with "-tools" at its end.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The databases, by the names that applications use. At least one is required. Each names an existing Secret, which is
# mounted at /databases/ followed by the database's name. So a URL can name a certificate in it.
#
#   orders:
#     secret: orders-login        # Without `url`, the Secret has the whole URL, under the key "url".
#     key: uri                    # Another key than "url" or "password".
#   stock:
#     secret: stock-login         # With `url`, it has the password, under the key "password".
#     url: mysql://shop@mariadb/stock?ssl-ca=/databases/stock/ca.crt
databases: {}

# Puts the log into this PostgreSQL database, and runs several coordinators without volumes and without etcd.
log:
  # As postgres://USER@HOST/DATABASE.
  url: ""
  # An existing Secret with the password. It is mounted at /log, so the URL can name a certificate in it.
  secret: ""
  key: password
  # Gives the coordinators volumes all the same. Their replicas of the log then outlive their pods.
  keepVolumes: false

# Runs several coordinators, on three etcd members of their own. `log.url` and `etcd.url` imply it, and start no etcd.
highAvailability: false
# The number of coordinators with high availability.
replicas: 3
# With high availability, a new pod is not ready before this time, so an upgrade or a drain does not make it the owner
# while DNS still gives its old address. Keep it above the time for which your cluster caches names, usually 30 s.
readyAfterSeconds: 35

etcd:
  # An existing etcd, as etcd://HOST:PORT,HOST:PORT/PREFIX. It must compact its history by itself.
  url: ""
  # For that etcd: a Secret with ca.crt, and with tls.crt and tls.key if it asks for them. Without it, TLS is off.
  tlsSecret: ""
  # For that etcd: a Secret with the key "password", and its user.
  passwordSecret: ""
  user: covenant
  # For the chart's etcd: the log's prefix. A restored log needs a new one.
  prefix: covenant
  # For the chart's etcd: its own `image.tag`. By default Helm keeps the one that runs, until something else restarts
  # etcd. Set it if a tool only renders the chart, or each new version restarts etcd.
  tag: ""
  storage: { size: 4Gi, className: "" }
  resources: { requests: { cpu: 100m, memory: 512Mi } }

tls:
  # Whether cert-manager fills the three Secrets. Otherwise create them from directories of `covenant pki issue`.
  certManager: false
  # The issuer, as { name: ..., kind: ClusterIssuer }. It must fill in ca.crt. By default the chart creates one, NAME.
  issuerRef: {}
  # More host names for cert-manager's certificates, such as that of a load balancer.
  coordinatorHosts: []
  pageHosts: []
  # With cert-manager: the file `access`, with the hashes of tokens and the revoked certificates.
  access: ""
  # The defaults are NAME-coordinator, NAME-monitor for the page and Prometheus, and NAME-operator for backups.
  secrets: { coordinator: "", monitor: "", operator: "" }

page:
  enabled: false
  resources: { requests: { cpu: 10m, memory: 64Mi } }

# A PodMonitor and a PrometheusRule, for the Prometheus Operator.
alerts:
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}

backup:
  # An existing PersistentVolumeClaim for site backups. Naming one turns them on. Use one that is ReadWriteMany and
  # outlives a zone: a restore mounts it together with a coordinator's volume.
  claim: ""
  schedule: "0 2 * * *"
  timeZone: Etc/UTC
  # An alert fires if no backup follows the last one within this time. The default is 36h for a daily schedule, 8d for
  # one by weekdays, and otherwise 32d. "off" holds from the next backup on.
  nextWithin: ""
  # How many are kept. Older ones are deleted only after a backup has succeeded.
  keep: 7
  # The other schemas on a server of MySQL or MariaDB to which no transaction writes. A backup refuses to omit any other.
  leaveOut: []
  # Other logins for the dumps, in the form of `databases`.
  databases: {}
  resources: { requests: { cpu: 100m, memory: 256Mi } }

# Stops the coordinators and the backups. The first pod then only waits for `kubectl exec`, with its volume in /data
# and the backups in /backups. Without volumes, the coordinators' replicas of the log are deleted with their pods.
# At other times, Helm refuses to change the log's place. Under a tool that only renders the chart, such as Argo CD, the
# coordinators refuse to start instead.
maintenance: false

# More keys of the configuration file, such as { retention: { retention_ms: 86400000 } }. Put "off" in quotes.
config: {}

# Each coordinator's volume. Kubernetes does not let an upgrade change these.
storage: { size: 10Gi, className: "" }
resources: { requests: { cpu: 250m, memory: 512Mi } }
# For the coordinators, such as the files of `config.http_services`.
env: []
volumes: []
volumeMounts: []

# For all pods.
podAnnotations: {}
nodeSelector: {}
tolerations: []
# On OpenShift, set the three numbers to null.
podSecurityContext: { runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532 }
