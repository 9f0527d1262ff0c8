{{- if .Values.tls.certManager -}}
{{- $name := include "covenant.name" . -}}
{{- if not .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "covenant.metadata" (list . "-self-signed" "tls") | nindent 2 }}
spec: { selfSigned: {} }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "covenant.metadata" (list . "-authority" "tls") | nindent 2 }}
spec:
  secretName: {{ $name }}-authority
  issuerRef: { name: {{ $name }}-self-signed }
  isCA: true
  commonName: {{ $name }} authority
  duration: 87600h
  # With a new key, a renewal would cut off everybody who still trusts the old one.
  privateKey: { algorithm: ECDSA, rotationPolicy: Never }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {{- include "covenant.metadata" (list . "" "tls") | nindent 2 }}
spec: { ca: { secretName: {{ $name }}-authority } }
{{- end }}
{{- $domain := include "covenant.domain" . }}
{{- /* etcd checks that a peer's address is that of a name in its certificate, and the domain has those of all pods. */}}
{{- $hosts := dict "coordinator" (concat (list $name (include "covenant.host" .) $domain (print "*." $domain)) .Values.tls.coordinatorHosts) }}
{{- if or .Values.page.enabled .Values.alerts.enabled }}
{{- $_ := set $hosts "monitor" (prepend .Values.tls.pageHosts (printf "%s-page.%s.svc" $name .Release.Namespace)) }}
{{- end }}
{{- if .Values.backup.claim }}{{ $_ := set $hosts "operator" list }}{{ end }}
{{- range $role, $names := $hosts }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {{- include "covenant.metadata" (list $ (print "-" $role) "tls") | nindent 2 }}
spec:
  secretName: {{ include "covenant.secret" (list $ $role) | quote }}
  issuerRef: {{ $.Values.tls.issuerRef | default (dict "name" $name) | toJson }}
  commonName: {{ $role }} {{ $name }}
  uris: ["covenant://{{ $role }}/{{ $name }}"]
  {{- if $names }}
  # Loopback is for `kubectl port-forward`.
  dnsNames: {{ append $names "localhost" | toJson }}
  ipAddresses: [127.0.0.1]
  {{- end }}
  usages: [digital signature, client auth{{ if $names }}, server auth{{ end }}]
  duration: 2160h
  renewBefore: 720h
  privateKey: { algorithm: ECDSA, rotationPolicy: Always }
{{- end }}
{{- end }}
