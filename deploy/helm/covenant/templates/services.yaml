{{- /* Applications and operators must reach a coordinator that is not ready, to finish or repair its work. */ -}}
apiVersion: v1
kind: Service
metadata: {{- include "covenant.metadata" (list . "" "coordinator") | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector: {{- include "covenant.selector" (list . "coordinator") | nindent 4 }}
  ports: [{ name: api, port: 7400, appProtocol: tls }]
---
# It gives the pods of the coordinators and of etcd their names, so that one certificate covers them all.
apiVersion: v1
kind: Service
metadata: {{- include "covenant.metadata" (list . "-members" "coordinator") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- omit (include "covenant.selector" (list . "none") | fromYaml) "app.kubernetes.io/component" | toYaml | nindent 4 }}
  ports:
    - { name: api, port: 7400, appProtocol: tls }
    {{- if include "covenant.hasEtcd" . }}
    # A service mesh must know the ports that it carries.
    - { name: etcd-client, port: 2379, appProtocol: tls }
    - { name: etcd-peer, port: 2380, appProtocol: tls }
    {{- end }}
